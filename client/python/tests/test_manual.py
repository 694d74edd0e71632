"""Runs the examples of the repository's README and of its manual."""

import importlib.util
import queue
import re
import shlex
import signal
import subprocess
import threading
from pathlib import Path

import quorate
from nodes import PATIENCE, ReplyError, clean_environment, poll
from quorate.testing import Node

from .manual import ROOT, PageTest
from .support import next_line, server, skip


class ManualTest(PageTest):
    def test_the_readme(self):
        self.open("README.md")
        example = self.examples.pop("A lock and a worker")
        program = self.start_program(re.sub(r'quorate://[^"]+', self.url, example))
        poll("the job is done", lambda: self.stored_messages("{images}emails") == 1)
        program.send_signal(signal.SIGINT)
        self.assertEqual(program.wait(PATIENCE), 0)
        self.assertEqual(self.q.get_many(["invoice:7", *self.q.scan("result:*")]), [b"paid", b"42.PNG"])

    def test_clients(self):
        self.open("docs/coding/clients.md")
        self.execute("Python")
        self.execute("Errors")
        self.assertEqual(self.stored_messages("alerts"), 0)

    def test_workers(self):
        self.open("docs/coding/workers.md")
        jobs = [self.q.submit("invoices", status) for status in (429, 404, 500, 200)]
        self.q.configure_topic("invoices", backoff=[3600])
        self.execute("How a job ends", send_invoice=int)["worker"].run_until_empty()
        self.assertEqual([job.state() for job in jobs], ["delayed", "dead", "delayed", "done"])
        self.assertEqual([job.info().failures for job in jobs[:3]], [0, 1, 1])

        self.execute("Locks")

        cancelled, _ = self.q.submit("videos", "cancelled"), self.q.submit("videos", "kept")
        worker = self.execute("Long jobs", convert=lambda *_: cancelled.cancel())["worker"]
        worker.run_until_empty()
        self.assertEqual(self.bodies("emails"), ["your video is ready"])

        seen = []
        self.q.publish("jobs", "42.png")
        self.q.nack(*self.q.fetch("jobs"), dead=True, reason="too small")
        self.work("Dead letters", lambda: seen, notify=lambda *origin: seen.extend(origin))
        self.assertEqual(seen, [b"jobs", "too small"])

        self.work("Schedules", lambda: self.q.schedules("jobs"), worker=self.q.worker("jobs")(print))

    def test_keys(self):
        self.open("docs/coding/keys.md")
        for heading in "Read and write", "Conditional writes", "One client fills a missing key":
            self.execute(heading)
        self.execute("Invalidate a computed key")

        _, following = self.start("Live configuration")
        poll("the first state", lambda: self.printed)
        self.q.call(*re.search(r"`quorate (HSET .*?)`", self.text)[1].split())
        poll("the second state", lambda: len(self.printed) == 2)
        self.q.close()
        self.assertIsInstance(following.exception(PATIENCE), quorate.ClosedError)
        self.compare_output("Live configuration")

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
        application = self.execute("One client in the module")["application"]
        self.assertEqual([application({}, lambda *_: None) for _ in "12"], [[b"visit 1\n"], [b"visit 2\n"]])

    def test_deploys(self):
        self.open("docs/coding/deploys.md")
        self.q.publish("orders", {"customer": 7}, json=True)
        self.work("The settings", lambda: self.q.get("orders:7") == b"1")

    def test_locks(self):
        self.open("docs/coding/locks.md")
        self.execute("One worker at a time")
        self.execute("Learn that a lock is lost", render=str.upper)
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

        # The dialogues show the tokens of a new cluster. Alice's lease need not last 10 s.
        self.start_cluster()
        late = "A client that wakes up too late"
        self.dialogues[late] = [self.dialogues[late][0].replace("TTL 10000", "TTL 100")]
        for heading in late, "Without a library", "Keep thousands of leases alive with one command":
            self.converse(heading)

    def test_work_queues(self):
        self.open("docs/coding/work-queues.md")
        self.work("Process jobs, and stop without losing one", lambda: len(self.printed) == 2)
        self.assertEqual(self.stored_messages("jobs"), 0)
        self.converse("Without a library")

        self.work("Retry later, and keep what fails", lambda: self.stored_messages("images.dlq") == 2)
        self.assertEqual(self.bodies("images.dlq"), ["notes.txt", "44.png"])

        self.execute("Keep the order of related jobs")
        self.assertEqual(
            [self.bodies("orders"), self.bodies("orders")], [["create 7", "create 8"], ["pay 7"]]
        )

        self.execute("Delays, priorities and duplicates")
        self.assertEqual(self.q.call("QINFO", "mails")["dedup"], 86_400_000)
        self.q.publish("mails", "receipt", name="order:17")
        self.q.publish("search", "rebuild index", unique="index")
        self.assertEqual(
            [self.bodies("mails"), self.bodies("search")],
            [["password", "code", "receipt"], ["rebuild index"]],
        )

        self.execute("Keep jobs that expire")
        self.q.publish("mails", "late", ttl=0.001)
        self.assertEqual(poll("the dead letter", lambda: self.bodies("mails.dlq")), ["late"])

        seen = []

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
        self.work("Name the tenant", lambda: len(self.printed) == 4)
        self.q.publish("{files}exports", "", tenant="acme")
        self.execute("Pass the tenant on")["worker"].run_until_empty()
        self.assertEqual([info.tenant for info in self.q.jobs("{files}mails")], [b"acme"])
        self.execute("Set limits")
        self.execute("See who waits, and pause one tenant")
        self.assertEqual(self.stored_messages("exports"), 0)

    def test_steps(self):
        self.open("docs/coding/steps.md")
        q, seen = self.q, []

        def run(heading, topic, body="", **functions):
            handle, worker = q.submit(topic, body, priority=9), self.execute(heading, **functions)["worker"]
            worker.run_until_empty()
            return handle, worker

        shop = self.execute("Store a step")
        shop["charge"] = lambda _, key: seen.append(key)
        handle = self.execute("Test without sleeping", worker=shop["worker"])["handle"]
        self.assertEqual((len(set(seen)), handle.state()), (1, "done"))
        run("Commit a step with keys, locks and messages", "{shop}orders")
        self.assertEqual((q.get("{shop}reserved"), self.bodies("{shop}mails")), (b"1", ["reserved"]))
        names = self.execute("Wait for a signal")
        names["worker"].run_until_empty()
        self.assertEqual((names["is_in_time"], names["expense"].result()), (True, {"by": "accounting"}))
        self.execute("Test a timeout", worker=names["worker"])
        album, worker = run("Do work in parallel", "{photos}albums", '["a", "bc"]')
        self.assertEqual([info.priority for info in q.jobs("{photos}resize")], [9, 9])
        q.nack(*q.fetch("{photos}resize"), dead=True)
        resize = q.worker("{photos}resize")(lambda job: len(job.body))
        resize.run_until_empty()
        worker.run_until_empty()
        self.assertEqual(album.state(), "dead")
        self.execute("Retry or cancel a job with its children")
        resize.run_until_empty()
        worker.run_until_empty()
        self.assertEqual(album.result(), [1, 2])

        names = self.execute("Limit the jobs that have begun")

        def waits():
            return [info.waits_for for info in q.jobs("migrations")]

        with names["worker"].running():
            poll("two jobs have begun", lambda: waits() == ["signal", "signal", "key"])
            names["handles"][0].signal("finished")
            poll("the third job has begun", lambda: waits() == ["signal", "signal"])

        def book_hotel(_):
            raise quorate.Reject("no room is free")

        cancelled = set()
        run(
            "Undo after a failure",
            "trips",
            book_flight=lambda _: 7,
            book_hotel=book_hotel,
            cancel=lambda flight, _: cancelled.add(flight),
        )
        self.assertEqual(cancelled, {7})

    def test_the_command_line_shows_the_steps_of_a_job(self):
        program = Path(server()).with_name("quorate")
        if not program.exists():
            skip("the manual's list of steps, because the program quorate is not beside the server")
        self.start_cluster()

        @self.q.worker("{shop}orders")
        def worker(job):
            job.step("charge", lambda: "payment 17")
            job.join([job.spawn("item 0", "{shop}prices", "")])
            return job.wait_for("approval", timeout=86_400)

        order = self.q.submit("{shop}orders", "")
        for each in worker, self.q.worker("{shop}prices")(lambda _: 450), worker:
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

    def test_jobs(self):
        self.open("docs/coding/jobs.md")
        seen = []
        bad = self.q.submit("reports", "no JSON")
        shop = self.execute("Get a result")
        self.execute("Give a job a name")
        self.execute("See what has happened")
        self.execute("Find, retry and remove jobs", print=lambda id, reason: seen.append(id))
        self.assertEqual((seen, bad.state()), ([bad.id], "ready"))
        self.execute("Cancel a job and submit it again")
        self.assertEqual(self.bodies("mails"), ["pay tomorrow"])
        self.execute("Pause and limit a topic")
        self.execute("Traces and hooks", q=shop["q"], print=seen.append)
        with Node(server=server()) as node:
            self.execute("Test an application", q=shop["q"], worker=shop["worker"])["test_words"](node)
        self.assertEqual(seen[1:], [b"shop"])

    def test_exactly_once(self):
        self.open("docs/coding/exactly-once.md")
        worker = self.execute("In a worker")["worker"]
        jobs, emails = "{images}jobs", "{images}emails"
        self.assertEqual(self.bodies(emails), ["done"])

        job = self.q.publish(jobs, "43.png")
        self.q.nack(*self.q.fetch(jobs), dead=True)
        self.q.retry_jobs(jobs, job)
        with worker.running():
            poll("the former dead letter is done", lambda: self.stored_messages(jobs) == 0)
        self.assertEqual((self.q.get(f"result:{jobs}:{job}"), self.bodies(emails)), (b"43.PNG", ["done"]))

        self.execute("If the sender repeats its request")
        (info,) = self.q.jobs("{bank}deposits")
        deposit = self.q.job("{bank}deposits", info.first_id)
        self.q.set("{bank}balance", "10.50")
        self.work("If a command fails", lambda: deposit.info().failures)
        shown = re.search("(?m)^EXECABORT .*", self.text)[0]
        self.assertIn(shown, deposit.info().reason)
        self.assertEqual(self.bodies("{bank}emails"), [])

        job, calls = self.q.publish(jobs, "44.png"), []

        def update_database(_, idempotency_key, token):
            calls.append((idempotency_key, token, self.holders(idempotency_key)[0]["token"]))
            if len(calls) == 1:
                raise quorate.Reject("the reply of the database is lost")

        worker = self.execute("If the job changes other systems", update_database=update_database)["worker"]
        worker.run_until_empty()
        self.q.retry_jobs(jobs, job)
        worker.run_until_empty()
        keys, tokens, held_tokens = zip(*calls, strict=True)
        self.assertEqual((keys, tokens), (keys[:1] * max(len(calls), 2), held_tokens))
        self.assertEqual(self.bodies(emails), ["done"])

    def test_elections(self):
        self.open("docs/coding/elections.md")
        has_ended = threading.Event()

        def follow(heading, function):
            states = queue.Queue()
            self.start(heading, **{function: states.put})
            return lambda: states.get(timeout=PATIENCE)

        leader, members = follow("Follow the leader", "route_to"), follow("Follow the members", "route_to")
        config = follow("Follow a key", "configure")
        self.assertEqual((leader(), members(), config()), (None, [], None))

        _, joined = self.start("Join a service", serve=has_ended.wait)
        candidate, leading = self.start("Elect a leader")
        self.q.set("config", "blue")
        self.assertEqual((leader(), members(), config()), ("10.0.0.7:8080", ["10.0.0.7:8080"], b"blue"))
        poll("the leader works", lambda: self.q.get("plan") == b"the next plan")
        self.compare_output("Elect a leader")

        self.q.call("LOCKFORCE", "scheduler")
        poll("the candidate leads again", lambda: self.printed.count(("leading",)) == 2)

        self.q.call("LOCKFORCE", "api")
        poll("the membership is restored", lambda: self.holders("api"))

        has_ended.set()
        self.assertIsInstance(joined.exception(PATIENCE), quorate.LockLostError)
        poll("the observer sees no member", lambda: members() == [])
        self.q.delete("config")
        self.assertIsNone(config())
        candidate["q"].close()
        self.assertIsInstance(leading.exception(PATIENCE), quorate.ClosedError)
        poll("the observer sees no leader", lambda: leader() is None)

    def test_a_leader_and_a_member_leave_at_sigterm(self):
        self.open("docs/coding/elections.md")
        for heading, lock in ("Elect a leader", "scheduler"), ("Join a service", "api"):
            source = re.sub(r'quorate://[^"]+', self.url, self.examples[heading])
            program = self.start_program("serve = input\n" + source)
            poll(heading, lambda lock=lock: self.holders(lock))
            program.terminate()
            self.assertEqual((program.wait(PATIENCE), self.holders(lock)), (0, []))
        self.examples.clear()
        self.outputs.clear()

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
