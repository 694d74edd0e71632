"""Runs the examples of the repository's README and of its manual.

tests/libraries/manual runs those that the guides show in three languages.
"""

import importlib.util
import re
import shlex
import signal
import subprocess
from pathlib import Path

import quorate
from nodes import PATIENCE, ReplyError, clean_environment, poll

from .manual import ROOT, PageTest
from .support import next_line, server, skip


class ManualTest(PageTest):
    def test_the_readme(self):
        self.open("README.md")
        example = re.sub(r'quorate://[^"?]+', self.url, self.examples.pop("A program"))
        # The second run repeats the order of the first, and then finds another one.
        for revenue in b"12", b"17":
            program = self.start_program(example.replace("\napp.run(q)", "\nprint('sent')\napp.run(q)"))
            self.assertEqual(next_line(program), "sent")
            if revenue == b"17":
                self.q.publish("{shop}orders", 5, json=True)
            poll("all jobs are done", lambda: self.stored_messages("{shop}orders") == 0)
            program.send_signal(signal.SIGINT)
            self.assertEqual((program.wait(PATIENCE), self.q.get("{shop}revenue")), (0, revenue))
        self.assertEqual(self.q.call("LOCKS"), [])

    def test_plain_topics(self):
        self.open("docs/coding/topics.md")
        self.converse("Without a library")

    def test_the_recipes_are_quoted_from_their_tested_programs(self):
        page = (ROOT / "docs/coding/recipes.md").read_text()
        quotes = re.findall(r"(?s)```python\n(.*?)```", page)
        for name, quote in zip(
            ("saga", "subscription", "approval", "account", "account", "imports"), quotes, strict=True
        ):
            self.assertIn(quote, (ROOT / f"examples/recipes/python/{name}.py").read_text())

    def test_databases(self):
        self.open("docs/coding/databases.md")
        self.converse("Set it up")
        self.converse("If SELECT fails")
        location = self.execute("Set it up")["CACHES"]["default"]["LOCATION"]
        self.connect(location.replace("db1:7411", self.cluster.nodes[0].address)).call("FLUSHDB")
        self.assertEqual(self.q.get("order:7"), b"paid")

    def test_scripts(self):
        self.open("docs/coding/scripts.md")
        self.converse("Run a script")
        for command in "GETV", "HGETV", "CACHEINFO":
            self.assertIn(command, self.text)
            with self.assertRaisesRegex(ReplyError, "a script can only use"):
                self.cluster.call("EVAL", f"return redis.call('{command}', KEYS[1])", 1, "key")

    def test_transactions(self):
        self.open("docs/reference/commands/transactions.md")
        self.q.set("balance", "10.50")
        self.converse("Strict")
        self.assertEqual(self.stored_messages("receipts"), 0)
        self.converse("What EXECABORT says")

    def test_hosts(self):
        self.open("docs/coding/hosts.md")
        # hosts/frameworks.py runs these, with the frameworks and Postgres.
        for heading in "Django", "Flask", "FastAPI and SQLAlchemy", "Process pools":
            del self.examples[heading]
        application = self.execute("One client in the module")["application"]
        self.assertEqual([application({}, lambda *_: None) for _ in "12"], [[b"visit 1\n"], [b"visit 2\n"]])

    def test_locks(self):
        self.open("docs/coding/locks.md")
        # Alice's lease need not last 10 s.
        late = "A client that wakes up too late"
        self.dialogues[late] = [self.dialogues[late][0].replace("TTL 10000", "TTL 100ms")]
        for heading in late, "Without a library", "Keep thousands of leases alive with one command":
            self.converse(heading)

    def test_the_command_line_shows_the_steps_of_a_job(self):
        program = Path(server()).with_name("quorate")
        if not program.exists():
            skip("the manual's list of steps, because the program quorate is not beside the server")
        self.start_cluster()
        orders = self.q.task(quorate.Task("{shop}orders", str, bool, keep=60))
        prices = quorate.Task("{shop}prices", str, int, keep=60)

        @orders.worker()
        def worker(job):
            job.step("charge", lambda: "payment 17")
            job.join([job.spawn("item 0", prices, "")])
            return job.receive("approval", timeout=86_400)

        order = orders.submit("")
        for each in worker, self.q.task(prices).worker()(lambda _: 450), worker:
            each.run_until_empty()

        def run(line):
            words = shlex.split(re.sub(r"\d+", str(order.id), line))
            variables = clean_environment() | {"QUORATE_URL": self.url}
            return subprocess.check_output(
                [program, *words[2:]], env=variables, text=True, timeout=PATIENCE, stderr=subprocess.STDOUT
            )

        def without_numbers(text):
            return re.sub(r" +", " ", re.sub(r"\d[\w.]*", "N", text))

        console = re.search(r"(?s)```console\n(.*?)```", (ROOT / "docs/coding/steps.md").read_text())[1]
        show, table, approve = console.split("…\n")
        self.assertIn(without_numbers(table), without_numbers(run(show)))
        run(approve)
        worker.run_until_empty()
        self.assertIs(order.result(PATIENCE), True)

    def test_the_recipes_for_redis_py_outlast_a_loss_of_the_majority(self):
        if not importlib.util.find_spec("redis"):
            skip("the manual's recipes for redis-py, because redis-py is not installed")
        self.open("docs/coding/redis-clients.md", nodes=3)
        parts = [self.examples.pop(heading) for heading in ("Switch resending off", "A lock", "A worker")]
        source = "\n".join(parts).replace("port=7411", f"port={self.cluster.nodes[0].port}")
        # The job lasts until the test sends a line.
        program = self.start_program(f"def resize(body): print(body); return input()\n{source}")
        job = self.q.publish("{images}jobs", "42.png")
        self.assertEqual(next_line(program), "42.png")
        first, *others = self.cluster.nodes
        for node in others:
            node.signal(signal.SIGKILL)
        poll("the node has noticed", lambda: not first.is_ready())
        # The second line is for a second delivery, which the outage may cause.
        print("small.png\nsmall.png", file=program.stdin, flush=True)
        self.assertIn("will try again", next_line(program))
        for node in others:
            node.start()
        poll("the job is done", lambda: self.stored_messages("{images}jobs") == 0)
        self.assertEqual(
            self.q.get_many(["invoice:7", f"result:{{images}}jobs:{job}"]), [b"paid", b"small.png"]
        )
        self.assertEqual((self.bodies("{images}emails"), program.poll()), ([f"job {job} is done"], None))
