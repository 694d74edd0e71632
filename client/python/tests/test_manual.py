"""Runs the Python examples of the repository's README and of its manual."""

import importlib.util
import queue
import re
import signal
import threading
from pathlib import Path

import quorate
from nodes import PATIENCE, Cluster, poll
from quorate.testing import Node

from .support import NodeTest, in_thread, next_line, server, skip

ROOT = Path(__file__).parents[3]


class StopError(Exception):
    """Ends an example that would run for ever."""


class ManualTest(NodeTest):
    """Each test has a cluster of its own, and must run all examples of its page."""

    def open(self, page, nodes=1):
        self.cluster = Cluster(server(), size=nodes)
        self.addCleanup(self.cluster.close)
        self.url = f"quorate://{self.cluster.nodes[0].address}"
        self.q = self.connect(self.url, strict=True)
        self.examples = {}
        for section in (ROOT / page).read_text().split("\n## ")[1:]:
            if blocks := re.findall(r"```python\n(.*?)```", section, re.DOTALL):
                self.examples[section.partition("\n")[0]] = "\n".join(blocks)
        self.addCleanup(lambda: self.assertEqual(list(self.examples), [], "no test runs these examples"))

    def setUp(self):
        self.name = self.id()

    def start(self, heading, **functions):
        """Runs an example in a thread. Returns its variables and its outcome."""
        names = {"q": self.q, "quorate": quorate, **functions}
        source = self.examples.pop(heading)
        return names, in_thread(lambda: exec(source, names))

    def execute(self, heading, **functions):
        names, outcome = self.start(heading, **functions)
        outcome.result(PATIENCE)
        return names

    def work(self, heading, is_done, **functions):
        """Runs an example that defines a worker, and this worker until `is_done`."""
        runs_itself = "worker.run()" in self.examples[heading]
        names, outcome = self.start(heading, **functions)
        if not runs_itself:
            outcome.result(PATIENCE)
            outcome = in_thread(names["worker"].run)
        poll(heading, is_done)
        names["worker"].stop()
        outcome.result(PATIENCE)

    def holders(self, lock):
        return self.q.call("LOCKINFO", lock)["holders"]

    def bodies(self, topic):
        messages = self.q.fetch(topic, count=10)
        self.q.ack(*messages)
        return [message.body.decode() for message in messages]

    def test_the_readme(self):
        self.open("README.md")
        example = self.examples.pop("A lock and a worker")
        program = self.start_program(re.sub(r'quorate://[^"]+', self.url, example))
        poll("the job is done", lambda: self.stored_messages("emails") == 1)
        program.send_signal(signal.SIGINT)
        self.assertEqual(program.wait(PATIENCE), 0)
        self.assertEqual(self.q.get_many(["invoice:7", *self.q.scan("result:*")]), [b"paid", b"42.PNG"])

    def test_clients(self):
        self.open("docs/coding/clients.md")
        self.examples["Python"] = re.sub(r'quorate://[^"]+', self.url, self.examples["Python"])
        with self.execute("Python")["q"] as q:
            self.assertIsNone(q.get("key"))
        seen = []
        self.execute("Errors", print=lambda *fields: seen.extend(fields))
        self.assertEqual(seen, ["topic_full", 2])

    def test_workers(self):
        self.open("docs/coding/workers.md")
        self.q.publish_many("deposits", [2] * 20)
        self.work("Locks", lambda: self.q.get("balance") == b"40")

        seen = []
        self.q.publish("jobs", "42.png")
        self.q.nack(*self.q.fetch("jobs"), dead=True, reason="too small")
        self.work("Dead letters", lambda: seen, notify=lambda *origin: seen.extend(origin))
        self.assertEqual(seen, [b"jobs", "too small"])

        self.work("Schedules", lambda: self.q.schedules("jobs"), worker=self.q.worker("jobs")(print))

    def test_deploys(self):
        self.open("docs/coding/deploys.md")
        self.q.publish("orders", {"customer": 7}, json=True)
        self.work("The settings", lambda: self.q.get("orders:7") == b"1")

    def test_locks(self):
        self.open("docs/coding/locks.md")
        self.execute("One worker at a time", render=str.upper)
        self.assertEqual(self.q.get_many(["report:sales", "report:costs"]), [b"SALES", b"COSTS"])

        held = []
        self.execute(
            "Choose an owner",
            transfer=lambda: held.extend(self.holders("account:1") + self.holders("account:2")),
        )
        self.assertEqual(held[0]["owner"], held[1]["owner"])
        with self.q.lock("prices", shared=True), self.q.lock("uploads", slots=2):
            counts = []
            self.execute(
                "Many readers, one writer", read_prices=lambda: counts.append(len(self.holders("prices")))
            )
            self.execute("At most n workers", upload=lambda: counts.append(len(self.holders("uploads"))))
        self.assertEqual(counts, [2, 2])

        self.execute("Write safely")
        self.assertEqual((self.q.get("apples"), self.q.call("LOCKS")), (b"6", []))

    def test_work_queues(self):
        self.open("docs/coding/work-queues.md")
        seen = []
        self.work("Process jobs, and stop without losing one", lambda: seen, resize=seen.append)
        self.assertEqual((seen, self.stored_messages("jobs")), ([b"42.png"], 0))

        self.q.publish_many("jobs", ["43.png", "notes.txt"])
        self.work(
            "Retry later, and keep what fails", lambda: self.stored_messages("jobs") == 0, resize=seen.append
        )
        self.assertEqual((seen[1:], self.bodies("jobs.dlq")), ([b"43.png"], ["notes.txt"]))

        self.execute("Keep the order of related jobs")
        self.assertEqual(
            [self.bodies("orders"), self.bodies("orders")], [["create 7", "create 8"], ["pay 7"]]
        )

        self.execute("Delays, priorities and duplicates")
        self.q.publish("jobs", "rebuild index", unique="index")
        self.assertEqual(
            [self.bodies("mails"), self.bodies("jobs")], [["password", "code"], ["rebuild index"]]
        )

        self.execute("Keep jobs that expire")
        self.q.publish("mails", "late", ttl=0.001)
        self.assertEqual(poll("the dead letter", lambda: self.bodies("mails.dlq")), ["late"])

        def is_audited():
            self.q.publish("orders", "pay 8")
            return b"pay 8" in seen

        self.work("Several groups of consumers", is_audited, record=seen.append)

        if not importlib.util.find_spec("cronsim"):
            self.examples.clear()
            skip("the manual's example of schedules, because cronsim is not installed")
        self.work(
            "Run a job on a schedule", lambda: len(list(self.q.scan("*:schedule:*"))) == 2, render=print
        )

    def test_tenants(self):
        self.open("docs/coding/tenants.md")
        seen = []
        self.work(
            "Name the tenant",
            lambda: not self.stored_messages("exports"),
            export=lambda *job: seen.append(job),
        )
        self.assertEqual(seen[:3], [(b"acme", b"big 0"), (b"tiny", b"small"), (b"acme", b"big 1")])
        self.execute("Set limits")
        seen.clear()
        self.execute("See who waits, and pause one tenant", print=lambda *fields: seen.extend(fields))
        self.assertEqual((seen, self.stored_messages("exports")), (["tenant_pause", b"acme", 1, "pause"], 0))

    def test_steps(self):
        self.open("docs/coding/steps.md")
        q, seen = self.q, []

        def run(heading, topic, body="", **functions):
            handle, worker = q.submit(topic, body), self.execute(heading, **functions)["worker"]
            worker.run_until_empty()
            return handle, worker

        shop = {"charge": lambda *_, **key: seen.append(key), "ship": lambda _: "shipped"}
        asleep, worker = run("Store a step", "orders", "{}", **shop)
        self.assertEqual(
            (asleep.info().waits_for, seen), ("sleep", [{"idempotency_key": f"{asleep.id}/charge"}])
        )
        self.execute("Test without sleeping", worker=worker)
        run("Commit a step with keys, locks and messages", "{shop}orders")
        self.assertEqual((q.get("{shop}reserved"), self.bodies("{shop}mails")), (b"1", ["reserved"]))
        names = self.execute("Wait for a signal")
        names["worker"].run_until_empty()
        self.assertEqual(q.job("expenses", names["info"].first_id).result(), {"by": "accounting"})
        album, worker = run("Do work in parallel", "{photos}albums", '["a", "bc"]')
        q.worker("{photos}resize")(lambda job: len(job.body)).run_until_empty()
        worker.run_until_empty()
        self.assertEqual(album.result(), [1, 2])
        q.configure_topic("trips", max_failures=1)
        run(
            "Undo after a failure",
            "trips",
            book_flight=lambda: 7,
            book_hotel=lambda: 1 / 0,
            cancel=seen.append,
        )
        self.assertEqual(seen[2:], [7])

    def test_jobs(self):
        self.open("docs/coding/jobs.md")
        seen = []
        bad = self.q.submit("reports", "no JSON")
        worker = self.execute("Get a result", print=seen.append)["worker"]
        self.execute("Find, retry and remove jobs", print=lambda id, reason: seen.append(id))
        self.assertEqual((seen, bad.state()), ([{"words": 2}, bad.id], "ready"))
        duplicates = []
        self.execute("Cancel a job and submit it again", print=duplicates.append)
        self.assertEqual((duplicates, self.bodies("mails")), ([True, False], ["pay tomorrow"]))
        self.execute("Pause and limit a topic")
        self.execute("Traces and hooks", print=seen.append)
        with Node(server=server()) as node:
            self.execute("Test an application", worker=worker)["test_words"](node)
        self.assertEqual(seen[2:], [b"shop"])

    def test_exactly_once(self):
        self.open("docs/coding/exactly-once.md")
        job = self.q.publish("jobs", "42.png")
        self.q.nack(*self.q.fetch("jobs"), dead=True)
        self.q.retry_jobs("jobs", job)
        self.work("In a worker", lambda: self.stored_messages("jobs") == 0, resize=bytes.upper)
        self.assertEqual(
            (self.q.get(f"result:{job}"), self.bodies("emails")), (b"42.PNG", [f"job {job} is done"])
        )

        self.q.set("balance", "10.50")
        deposit = self.q.submit("deposits", "")
        self.work("If a command fails", lambda: deposit.info().failures)
        shown = re.search("(?m)^EXECABORT .*", (ROOT / "docs/coding/exactly-once.md").read_text())[0]
        self.assertIn(shown, deposit.info().reason)
        self.assertEqual(self.bodies("emails"), [])

        job, tokens = self.q.publish("jobs", "43.png"), []
        self.work(
            "If the job changes other systems",
            lambda: self.stored_messages("jobs") == 0,
            update_database=lambda body, token: tokens.append(
                (token, self.holders(f"job:{job}")[0]["token"])
            ),
        )
        self.assertEqual((tokens[0][0], self.bodies("emails")), (tokens[0][1], [f"job {job} is done"]))

    def test_elections(self):
        self.open("docs/coding/elections.md")
        has_ended = threading.Event()

        def follow(heading, function):
            states = queue.Queue()

            def note(state):
                states.put(state)
                if has_ended.is_set():
                    raise StopError

            self.start(heading, **{function: note})
            return lambda: states.get(timeout=PATIENCE)

        leader, members = follow("Follow the leader", "route_to"), follow("Follow the members", "route_to")
        config = follow("Follow a key", "configure")
        self.assertEqual((leader(), members(), config()), (None, [], None))

        for heading in "Elect a leader", "Join a service":
            # Only the main thread may set a handler.
            self.examples[heading] = re.sub(r"signal\.signal.*", "", self.examples[heading])
        _, leading = self.start("Elect a leader", make_plan=lambda: "the plan")
        _, joined = self.start("Join a service")
        self.q.set("config", "blue")
        self.assertEqual((leader(), members(), config()), ("10.0.0.7:8080", ["10.0.0.7:8080"], b"blue"))
        poll("the leader works", lambda: self.q.get("plan") == b"the plan")

        has_ended.set()
        self.q.call("LOCKFORCE", "scheduler")
        self.q.call("LOCKFORCE", "api")
        self.q.delete("config")
        self.assertEqual((leader(), members(), config()), (None, [], None))
        self.assertIsInstance(leading.exception(PATIENCE), quorate.LockLostError | quorate.FencedError)
        self.assertIsInstance(joined.exception(PATIENCE), quorate.LockLostError)

    def test_a_leader_and_a_member_leave_at_sigterm(self):
        self.open("docs/coding/elections.md")
        for heading, lock in ("Elect a leader", "scheduler"), ("Join a service", "api"):
            program = self.start_program("make_plan = str\n" + self.examples[heading])
            poll(heading, lambda lock=lock: self.holders(lock))
            program.terminate()
            self.assertEqual((program.wait(PATIENCE), self.holders(lock)), (0, []))
        self.examples.clear()

    def test_the_recipes_for_redis_py_outlast_a_loss_of_the_majority(self):
        if not importlib.util.find_spec("redis"):
            skip("the manual's recipes for redis-py, because redis-py is not installed")
        self.open("docs/coding/redis-clients.md", nodes=3)
        parts = [self.examples.pop(heading) for heading in ("Switch resending off", "A lock", "A worker")]
        source = "\n".join(parts).replace("port=7411", f"port={self.cluster.nodes[0].port}")
        # The job lasts until the test sends a line.
        program = self.start_program(f"def resize(body): print(body); return input()\n{source}")
        job = self.q.publish("jobs", "42.png")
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
        poll("the job is done", lambda: self.stored_messages("jobs") == 0)
        self.assertEqual(self.q.get_many(["invoice:7", f"result:{job}"]), [b"paid", b"small.png"])
        self.assertEqual((self.bodies("emails"), program.poll()), ([f"job {job} is done"], None))
