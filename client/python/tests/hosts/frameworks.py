"""The sections on frameworks in docs/coding/hosts.md. The first line of a block names its file."""

import contextlib
import json
import os
import re
import signal
import sys
from pathlib import Path
from typing import BinaryIO

import psycopg

from nodes import PATIENCE, free_port

from .. import REPOSITORY
from .postgres import Postgres
from .support import ProjectTest, request

JOBS = 20

DJANGO_PROJECT = {
    "manage.py": "from django.core import management\nmanagement.execute_from_command_line()\n",
    "settings.py": """
SECRET_KEY, INSTALLED_APPS = "test", ["orders"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "CONN_MAX_AGE": AGE}}
""",
    "orders/__init__.py": "",
    "orders/models.py": """
from django.db import models
class Order(models.Model):
    id = models.AutoField(primary_key=True)
    is_confirmed = models.BooleanField(default=False)
    class Meta:
        db_table = "orders"
""",
}
FASTAPI_MODELS = """
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
class Base(DeclarativeBase):
    pass
class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    is_confirmed: Mapped[bool] = mapped_column(default=False)
"""
FLASK_MODELS = """
from flask_sqlalchemy import SQLAlchemy
db = SQLAlchemy()
class Order(db.Model):
    __tablename__ = "orders"
    id = db.Column(db.Integer, primary_key=True)
    is_confirmed = db.Column(db.Boolean, default=False)
"""
FLASK_SESSIONS = """
import threading
together = threading.Barrier(4)
@app.handler(quorate.Task("sessions", int, None, keep=60))
def add_or_roll_back(job):
    with web.app_context():
        db.session.add(Order(id=job.data))
        together.wait()
        if job.data == 1:
            db.session.rollback()
        together.wait()
        db.session.commit()
@app.handler(quorate.Task("careless", int, None, keep=60))
def add_without_a_context(job):
    db.session.add(Order(id=job.data))
    db.session.commit()
"""
NEST_MAILER = """
import { once } from "node:events";
import { Injectable } from "@nestjs/common";
@Injectable()
export class Mailer {
  isDestroyed = false;
  async send(to: string) {
    if (to === "nobody") throw new Error("no such mailbox");
    console.log("sending");
    await once(process.stdin, "data");
    process.stdin.destroy();
    if (this.isDestroyed) throw new Error("the mailer is closed");
  }
}
// Nest 12 destroys what Jobs injects after Jobs, but this provider at the same time.
@Injectable()
export class Closer {
  constructor(private readonly mailer: Mailer) {}
  onModuleDestroy() {
    console.log("closing the mailer");
    this.mailer.isDestroyed = true;
  }
}
"""
# The work of both children lasts until the test closes a named pipe.
POOL_PROJECT = {
    "images.py": "def resize(pipe):\n    with open(pipe) as file:\n        file.read()\n",
    "convert": '#!/bin/sh\nexec cat "$1"\n',
}


class GuideTest(ProjectTest):
    def write_section(self, heading: str, files: dict[str, str]) -> None:
        """`files` has what the guide leaves to its reader. A block for one of them is appended."""
        page = (REPOSITORY / "docs/coding/hosts.md").read_text()
        section = page.split(f"\n## {heading}\n")[1].split("\n## ")[0]
        blocks = re.findall(r"(?s)```\w+\n(?:#|//) (\S+)\n(.*?)```", section)
        self.assertEqual(len(blocks), section.count("```") // 2, "a block does not name its file")
        self.write(files)
        self.write({name: files.get(name, "") + source for name, source in blocks})

    def stop_all_processes(self, topic: str, number: int = signal.SIGTERM) -> None:
        """Returns when the app takes no more jobs."""
        self.wait_for("a waiting FETCH", lambda: self.q.call("QINFO", topic)["waiting"])
        os.killpg(self.process.pid, number)
        self.wait_for("the stop", lambda: not self.q.call("QINFO", topic)["waiting"])


class DatabaseChecks:
    """The subclass has `start_worker` and `place_orders`."""

    def setUp(self) -> None:
        super().setUp()
        self.database = Postgres()
        self.addCleanup(self.database.close)
        self.database.query("CREATE TABLE orders (id serial PRIMARY KEY, is_confirmed boolean NOT NULL)")
        self.environment |= self.database.environment
        # Each failure makes a dead letter.
        self.q.configure_topic("confirmations", max_failures=1)

    def check_confirmed(self, count: int) -> None:
        self.wait_for("the end of all jobs", lambda: not self.stored_messages("confirmations"))
        confirmed = self.database.query("SELECT count(*) FROM orders WHERE is_confirmed")[0][0]
        self.assertEqual((confirmed, self.stored_messages("confirmations.dlq")), (count, 0), self.log())

    def test_no_job_fails_after_a_restart_of_postgres(self) -> None:
        self.start_worker()
        self.place_orders(JOBS)
        self.check_confirmed(JOBS)
        self.database.restart()
        # Without a request, which could replace the broken connections of a pool.
        text = f"INSERT INTO orders (is_confirmed) SELECT false FROM generate_series(1, {JOBS}) RETURNING id"
        self.q.publish_many("confirmations", [row[0] for row in self.database.query(text)])
        self.check_confirmed(2 * JOBS)

    def test_a_dead_letter_is_logged_once_with_its_level_and_its_cause(self) -> None:
        self.start_worker()
        self.q.publish("confirmations", 404)
        self.wait_for("the dead letter", lambda: self.stored_messages("confirmations.dlq"))
        self.assertRegex(self.log(), r"(?s)ERROR.quorate: ?job .* dead letter.*(DoesNotExist|NoResultFound)")
        self.assertEqual(self.log().count("dead letter"), 1)

    def test_a_stop_lets_the_running_job_finish(self) -> None:
        self.start_worker()
        ((order,),) = self.database.query("INSERT INTO orders (is_confirmed) VALUES (false) RETURNING id")
        with psycopg.connect(host=self.environment["PGHOST"], user="postgres") as blocker:
            blocker.execute("LOCK TABLE orders")
            self.q.publish("confirmations", order)
            self.wait_for("a job", lambda: self.database.query("SELECT 1 FROM pg_locks WHERE NOT granted"))
            self.stop_all_processes("confirmations")
        # uvicorn raises the signal again at its end.
        self.assertIn(self.process.wait(PATIENCE), (0, -signal.SIGTERM), self.log())
        self.check_confirmed(1)


class DjangoTest(DatabaseChecks, GuideTest):
    connection_age: int | None = 0
    command = "worker"

    def setUp(self) -> None:
        super().setUp()
        settings = DJANGO_PROJECT["settings.py"].replace(": AGE", f": {self.connection_age}")
        self.write_section("Django", DJANGO_PROJECT | {"settings.py": settings})
        self.environment["DJANGO_SETTINGS_MODULE"] = "settings"

    def start_worker(self) -> None:
        self.start_in_project(sys.executable, "manage.py", self.command)

    def place_orders(self, count: int) -> None:
        source = f"from orders.jobs import place_order\nfor _ in range({count}): place_order()"
        self.run_to_end(sys.executable, "manage.py", "shell", "--command", source)

    def test_the_test_of_the_guide_passes(self) -> None:
        # The garbage collector could close the connection that a handler's thread has left.
        self.write({"conftest.py": "import gc\ngc.disable()\n"})
        output = self.run_to_end(sys.executable, "-m", "pytest")
        self.assertIn("1 passed", output)
        self.assertNotIn("is being accessed by other users", output)


class DjangoWithPersistentConnectionsTest(DjangoTest):
    connection_age = None


class DjangoWithAsyncHandlersTest(DjangoWithPersistentConnectionsTest):
    command = "async_worker"


class FlaskTest(DatabaseChecks, GuideTest):
    def setUp(self) -> None:
        super().setUp()
        self.write_section("Flask", {"models.py": FLASK_MODELS})
        self.environment["DATABASE_URL"] = "postgresql+psycopg://"

    def start_worker(self) -> None:
        self.start_in_project(sys.executable, "-m", "flask", "worker")

    def place_orders(self, count: int) -> None:
        source = f"from app import web\nfor _ in range({count}): web.test_client().post('/orders')"
        self.run_to_end(sys.executable, "-c", source)

    def test_jobs_share_no_session_with_each_other_or_with_the_command(self) -> None:
        self.write({"app.py": Path(self.project, "app.py").read_text() + FLASK_SESSIONS})
        self.q.publish_many("sessions", [1, 2, 3, 4])
        self.start_worker()
        self.wait_for("the end of all jobs", lambda: not self.stored_messages("sessions"))
        self.q.publish("careless", 5)
        self.wait_for("the error", lambda: "Working outside of application context" in self.log())
        self.assertEqual(self.database.query("SELECT id FROM orders ORDER BY id"), [(2,), (3,), (4,)])


class FastApiTest(DatabaseChecks, GuideTest):
    def setUp(self) -> None:
        super().setUp()
        self.write_section("FastAPI and SQLAlchemy", {"models.py": FASTAPI_MODELS})
        self.environment["DATABASE_URL"] = "postgresql+psycopg://"
        self.port = free_port()

    def start_worker(self) -> None:
        options = [f"--port={self.port}", "--timeout-graceful-shutdown=5"]
        self.start_in_project(sys.executable, "-m", "uvicorn", "main:api", *options)
        self.wait_for("the web server", lambda: request(self.port, "GET", "/"))

    def place_orders(self, count: int) -> None:
        self.assertEqual([request(self.port, "POST", "/orders")[0] for _ in range(count)], [200] * count)

    def test_the_test_of_the_guide_passes_twice_in_one_process(self) -> None:
        # Unlike those of psycopg, the connections of asyncpg belong to one event loop.
        self.environment["DATABASE_URL"] = "postgresql+asyncpg://"
        self.write({"test_copy.py": Path(self.project, "test_main.py").read_text()})
        self.assertIn("2 passed", self.run_to_end(sys.executable, "-m", "pytest"))

    def test_it_starts_and_is_alive_while_the_cluster_is_down(self) -> None:
        self.environment["QUORATE_URL"] = f"quorate://127.0.0.1:{free_port()}"
        self.start_worker()
        self.assertEqual(request(self.port, "GET", "/livez"), (200, "null"))

    def test_the_probe_fails_after_the_app_has_ended(self) -> None:
        self.environment["QUORATE_URL"] = self.url.replace("//", "//nobody:wrong@")
        self.start_worker()
        self.wait_for("the end of the app", lambda: "the app has ended" in self.log())
        failure = '{"detail":"the app has failed with AuthError"}'
        self.assertEqual(request(self.port, "GET", "/livez"), (503, failure))


class NestTest(GuideTest):
    def setUp(self) -> None:
        super().setUp()
        options = {"module": "commonjs", "target": "es2023", "strict": True, "skipLibCheck": True}
        options |= {"experimentalDecorators": True, "emitDecoratorMetadata": True, "outDir": "dist"}
        config = json.dumps({"compilerOptions": options})
        self.write_section("NestJS", {"mailer.ts": NEST_MAILER, "tsconfig.json": config})
        module = Path(self.project, "app.module.ts")
        source = module.read_text().replace("{ Mailer }", "{ Closer, Mailer }")
        module.write_text(source.replace("providers: [", "providers: [Closer, "))
        packages = Path(self.project, "node_modules")
        packages.mkdir()
        for package in (REPOSITORY / "tests/libraries/nest/node_modules").iterdir():
            (packages / package.name).symlink_to(package)
        (packages / "quorate").symlink_to(REPOSITORY / "client/typescript")
        self.run_to_end("node", "node_modules/typescript/bin/tsc")
        self.port = free_port()
        self.environment |= {"PORT": str(self.port), "NO_COLOR": "1"}

    def test_the_test_of_the_guide_passes(self) -> None:
        self.assertIn("# pass 1", self.run_to_end("node", "--test-reporter=tap", "dist/jobs.test.js"))

    def test_it_logs_each_level_and_lets_a_job_finish_at_a_stop(self) -> None:
        port = self.port
        self.q.configure_topic("mails", max_failures=2, backoff=[0])
        self.start_in_project("node", "dist/main.js")
        self.wait_for("the web server", lambda: request(port, "GET", "/"))
        self.assertEqual(request(port, "POST", "/mails", {"to": "nobody"})[0], 201)
        self.wait_for("the dead letter", lambda: self.stored_messages("mails.dlq"))
        request(port, "POST", "/mails", {"to": "ann"})
        self.wait_for("the job", lambda: "sending" in self.log())
        self.stop_all_processes("mails")
        self.process.terminate()  # The copy of a launcher.
        self.process.communicate(b"\n", PATIENCE)
        self.assertEqual((self.stored_messages("mails"), self.stored_messages("mails.dlq")), (0, 1))
        self.assertEqual(re.findall(r"(\w+) \[Quorate\] .*no such mailbox", self.log()), ["WARN", "ERROR"])
        self.assertIn("closing the mailer", self.log())

    def test_an_error_of_the_app_ends_a_process_that_ignores_unhandled_rejections(self) -> None:
        self.write({"reporter.js": 'process.on("unhandledRejection", () => {});'})
        self.environment["QUORATE_URL"] = self.url.replace("//", "//nobody:wrong@")
        self.start_in_project("node", "--require=./reporter.js", "dist/main.js")
        self.assertEqual(self.process.wait(PATIENCE), 1)
        self.assertIn("AuthError", self.log())

    def test_process_1_exits_although_a_handler_ignores_its_signal(self) -> None:
        main = Path(self.project, "dist/main.js")
        main.write_text(main.read_text().replace("concurrency: 4", "concurrency: 4, grace: 0"))
        user = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
        self.start_in_project("unshare", *user, "--pid", "--fork", "--kill-child", "node", str(main))
        self.wait_for("the web server", lambda: request(self.port, "POST", "/mails", {"to": "ann"}))
        self.wait_for("the job", lambda: "sending" in self.log())
        launcher = self.process.pid
        os.kill(int(Path(f"/proc/{launcher}/task/{launcher}/children").read_text()), signal.SIGTERM)
        self.assertEqual(self.process.wait(PATIENCE), 0, self.log())


class ProcessPoolTest(GuideTest):
    def setUp(self) -> None:
        super().setUp()
        self.write_section("Process pools", POOL_PROJECT)
        Path(self.project, "convert").chmod(0o755)

    def start_job(self, topic: str) -> BinaryIO:
        """Returns the pipe when a child of the worker has opened it."""
        path = Path(self.project, topic)
        os.mkfifo(path)
        self.q.publish(topic, str(path), json=True)
        pipes: list[BinaryIO] = []

        def try_open() -> bool:
            with contextlib.suppress(OSError):  # The pipe has no reader yet.
                pipes.append(os.fdopen(os.open(path, os.O_WRONLY | os.O_NONBLOCK), "wb"))
            return bool(pipes)

        self.wait_for("the child", try_open)
        self.addCleanup(pipes[0].close)
        return pipes[0]

    def check_jobs_finish_after(self, number: int) -> None:
        self.start_in_project(sys.executable, "worker.py")
        with self.start_job("images"), self.start_job("videos"):
            self.stop_all_processes("images", number)
        self.assertEqual(self.process.wait(PATIENCE), 0, self.log())
        self.assertEqual((self.stored_messages("images"), self.stored_messages("videos")), (0, 0), self.log())

    def test_jobs_finish_after_ctrl_c(self) -> None:
        self.check_jobs_finish_after(signal.SIGINT)

    def test_jobs_finish_after_a_sigterm_to_the_group(self) -> None:
        self.check_jobs_finish_after(signal.SIGTERM)

    def test_a_job_counts_no_failure_if_the_stop_ends_its_program(self) -> None:
        source = Path(self.project, "worker.py").read_text()
        self.write({"worker.py": source.replace(", start_new_session=True", "")})
        self.start_in_project(sys.executable, "worker.py")
        with self.start_job("videos"):
            self.stop_all_processes("images")
            self.assertEqual(self.process.wait(PATIENCE), 0, self.log())
        self.assertEqual([job.failures for job in self.q.jobs("videos")], [0], self.log())

    def test_the_worker_does_not_wait_for_the_pool_after_its_grace(self) -> None:
        source = Path(self.project, "worker.py").read_text()
        self.write({"worker.py": source.replace("concurrency=4", "concurrency=4, grace=0")})
        self.start_in_project(sys.executable, "worker.py")
        with self.start_job("images"):
            self.stop_all_processes("images")
            self.assertEqual(self.process.wait(PATIENCE), 0, self.log())
