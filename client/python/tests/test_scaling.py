"""Moves one of two applications to a second cluster, with the commands of the scaling guide."""

import contextlib
import logging
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import unittest
from pathlib import Path

import quorate
from nodes import PATIENCE, clean_environment, free_port, in_thread, poll

from .support import server, skip

PACKAGE = Path(__file__).resolve().parents[1]
GUIDE = PACKAGE.parents[1] / "docs" / "operating" / "scaling.md"
DAY = 86_400
KINDS = ("sleep", "child", "message", "dead")


class Application:
    """Each order reserves money, waits as its body says, and pays."""

    def __init__(self, name: str) -> None:
        self.prefix = f"{{{name}}}"
        self.orders = quorate.Task(f"{self.prefix}orders", str, str, message=str, keep=DAY)
        self.parts = quorate.Task(f"{self.prefix}parts", str, str, message=str, keep=DAY)
        self.reports = quorate.Task(f"{self.prefix}reports", str, None, keep=DAY)
        self.reservations: list[tuple[str, str]] = []
        self.payments: list[tuple[str, str]] = []
        self.report_times: list[object] = []
        self.rejects = True
        self.app = quorate.App()
        self.app.handler(self.orders)(self._fulfil)
        self.app.handler(self.parts)(self._fulfil)
        self.app.handler(self.reports)(lambda job: self.report_times.append(job.scheduled_at))
        self.app.schedule(self.reports, "often", "", every=0.5)

    def _fulfil(self, job: quorate.TaskJob[str, str]) -> str:
        call = (job.data, job.idempotency_key("pay"))
        job.step("reserve", lambda: self.reservations.append(call))
        if job.data == "sleep":
            job.sleep("pause", DAY)
        elif job.data == "child":
            job.spawn("part", self.parts, "part").result()
        elif job.data in ("message", "part"):
            job.receive("approval", timeout=DAY)
        elif job.data == "dead" and self.rejects:
            raise quorate.Reject("not yet")
        job.step("pay", lambda: self.payments.append(call))
        return f"paid {job.data}"

    def start_orders(self, q: quorate.Client) -> None:
        def counts() -> list[int]:
            places = ((self.orders, "delayed"), (self.parts, "delayed"), (self.orders, "dead"))
            return [len(list(q.jobs(task.topic, state=state))) for task, state in places]

        q.task(self.orders).submit("done", name="done").result(PATIENCE)
        for kind in KINDS:
            q.task(self.orders).submit(kind, name=kind)
        poll("waiting orders", lambda: counts() == [3, 1, 1])
        self.wait_for_reports()

    def finish_orders(self, q: quorate.Client) -> list[str]:
        """Repeats each request, which must find the job of the first one."""
        jobs = {kind: q.task(self.orders).submit(kind, name=kind) for kind in ("done", *KINDS)}
        (part,) = q.jobs(self.parts.topic)
        self.rejects = False
        q.task(self.parts).job(part.first_id).send("yes")
        jobs["sleep"].signal("pause")
        jobs["message"].send("yes")
        jobs["dead"].retry()
        return [job.result(PATIENCE) for job in jobs.values()]

    def wait_for_reports(self) -> None:
        count = len(self.report_times)
        poll("scheduled jobs", lambda: len(self.report_times) >= count + 2)


class SecondClusterTest(unittest.TestCase):
    def setUp(self) -> None:
        programs = Path(server()).resolve().parent
        if not (programs / "quorate").exists():
            skip("the scaling guide, because the program quorate is not beside the server")
        self.directory = Path(tempfile.mkdtemp(prefix="quorate-"))
        self.addCleanup(shutil.rmtree, self.directory)
        path = os.pathsep.join([str(programs), str(Path(sys.executable).parent), os.environ["PATH"]])
        self.environment = clean_environment() | {"PATH": path, "PYTHONPATH": str(PACKAGE)}
        addresses = [f"127.0.0.1:{free_port(1, 2)}" for _ in range(6)]
        self.nodes = {"old": ",".join(addresses[:3]), "new": ",".join(addresses[3:])}
        guide = re.sub(r"db(\d):7411", lambda host: addresses[int(host[1]) - 1], GUIDE.read_text("utf-8"))
        (program,) = re.findall(r"(?s)```python\n(.*?)```", guide)
        (self.directory / "delete_prefix.py").write_text(program)
        self.blocks: list[str] = re.findall(r"(?s)```sh\n(.*?)```", guide)
        self.definitions = ""
        self.passwords: dict[str, str] = {}
        # Dead letters and refused logins are expected.
        logging.disable(logging.ERROR)
        self.addCleanup(logging.disable, logging.NOTSET)

    def shell(self, commands: str, exit_code: int = 0) -> str:
        done = subprocess.run(
            ["sh", "-ec", self.definitions + commands],
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * PATIENCE,
        )
        self.assertEqual(done.returncode, exit_code, f"{commands}\n{done.stderr}")
        return done.stdout + done.stderr

    def start_node(self, command: str) -> None:
        node = subprocess.Popen(
            command.split(), cwd=self.directory, env=self.environment, stderr=subprocess.DEVNULL
        )
        self.addCleanup(node.wait)
        self.addCleanup(node.kill)

    def connect(self, side: str, user: str, database: int = 0) -> quorate.Client:
        password = self.passwords.get(user) or self.shell(f"quorate secret password {side}/secret").strip()
        url = f"quorates://{user}:{password}@{self.nodes[side]}/{database}"
        client = quorate.connect(url, ca_file=self.directory / side / "ca.pem")
        self.addCleanup(client.close)
        return client

    def prepare(self, block: str) -> None:
        create, _, definitions = block.partition("\n")
        self.shell(f"quorate-server init old --shards 4 --nodes {self.nodes['old']}\n{create}")
        # An operator's shell often names the old cluster already.
        exports = f"export QUORATE_SERVER={self.nodes['old']} QUORATE_SECRET_FILE=old/secret\n"
        self.definitions = exports + definitions
        for id in (1, 2, 3):
            self.start_node(f"quorate-server --config old/node{id}.toml --data-dir old/data{id}")
        for user in ("shop", "mail"):
            added = self.shell(f"old quorate user add {user} --prefix '{{{user}}}'")
            self.passwords[user] = re.findall(r"(?m)^password +(\w+)", added)[0]

    def store_other_data(self, user: str) -> None:
        """More than a page of topics and of keys, with names that a shell would not pass on."""
        transaction = quorate.Transaction()
        for number in range(1100):
            name = b"{%s} \xff\n%d" % (user.encode(), number)
            transaction.set(name, number)
            if number < 120:
                transaction.publish(name, "")
        self.connect("old", user, 15).commit(transaction)

    def assert_holds_only(self, side: str, user: str, other_user: str) -> None:
        root = self.connect(side, "root")
        other_keys = list(self.connect(side, "root", 15).scan())
        topics = [row["topic"] for row in root.call("QLIST", "COUNT", 1000)]
        prefixes = {name.partition(b"}")[0][1:].decode() for name in (*topics, *root.scan(), *other_keys)}
        self.assertEqual((prefixes, len(other_keys)), ({user}, 1100))
        for name, count in ((user, 1), (other_user, 0)):
            self.assertEqual(len(root.schedules(f"{{{name}}}reports")), count)
            self.assertEqual(len(list(root.history(f"{{{name}}}orders", name="done"))), count)
        self.assertRaises(quorate.AuthError, self.connect, side, other_user)

    def test_safety_one_application_moves_while_the_other_runs(self) -> None:
        prepare, save, restore, clean_new, clean_old = self.blocks
        self.prepare(prepare)
        running = contextlib.ExitStack()
        shop, mail = Application("shop"), Application("mail")
        old_shop, old_mail = self.connect("old", "shop"), self.connect("old", "mail")
        self.addCleanup(running.close)
        running.enter_context(mail.app.running(old_mail))
        mail.start_orders(old_mail)
        with shop.app.running(old_shop), old_shop.lock("{shop}stock") as lock:
            shop.start_orders(old_shop)
            old_token = lock.token
        self.store_other_data("shop")
        self.store_other_data("mail")
        has_moved = threading.Event()
        self.addCleanup(has_moved.set)

        def use_mail() -> int:
            """Raises if a request fails, or if the lock is lost."""
            count = 0
            with old_mail.lock("{mail}sender"):
                while not has_moved.wait(0.1):
                    count += 1
                    old_mail.task(mail.orders).submit(f"letter {count}").result(PATIENCE)
            return count

        letters = in_thread(use_mail)
        self.shell(save)
        self.assertRaises(quorate.AuthError, old_shop.set, "{shop}late", 1)
        for id in (1, 2, 3):
            create, start = restore.replace("node1", f"node{id}").splitlines()
            self.shell(create)
            self.start_node(start)
        self.assertIn("nothing is deleted", self.shell("old python3 delete_prefix.py '{mail}*'", 1))
        self.assertIn("{shop}orders", self.shell(clean_new))
        self.assertRaises(quorate.AuthError, self.connect, "new", "shop")
        self.shell(clean_old)
        self.assertIn("certificate", self.shell("QUORATE_URL=$NEW quorate --ca-file old/ca.pem PING", 69))
        backups = self.directory.glob("*-backups/*.quorate")
        self.assertEqual(len({backup.name.partition("-")[0] for backup in backups}), 2, "the cluster ids")

        new_shop = self.connect("new", "shop")
        results = [f"paid {kind}" for kind in ("done", *KINDS)]
        with shop.app.running(new_shop), new_shop.lock("{shop}stock") as lock:
            self.assertGreater(lock.token, old_token)
            self.assertEqual(shop.finish_orders(new_shop), results)
            shop.wait_for_reports()
        self.assertEqual(mail.finish_orders(old_mail), results)
        mail.wait_for_reports()
        has_moved.set()
        self.assertGreater(letters.result(PATIENCE), 0)
        running.close()

        for application, count in ((shop, 6), (mail, 6 + letters.result())):
            self.assertEqual(len(application.payments), count)
            self.assertCountEqual(application.payments, application.reservations)
            self.assertCountEqual(application.report_times, set(application.report_times))
        self.assert_holds_only("old", "mail", "shop")
        self.assert_holds_only("new", "shop", "mail")
