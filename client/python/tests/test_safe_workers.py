"""Handlers that share state, overrun their time, or meet signals."""

import asyncio
import contextvars
import importlib.util
import json
import queue
import sys
import threading
from datetime import datetime
from pathlib import Path
from unittest import mock

import quorate
from nodes import PATIENCE, poll
from quorate._schedules import make_rule, next_time

from .support import NodeTest, in_thread, next_line, skip


class SafeWorkersTest(NodeTest):
    def test_each_job_has_a_fresh_context(self) -> None:
        user, seen = contextvars.ContextVar("user", default=b"nobody"), []
        self.q.publish_many(self.name, ["a", "b"])

        async def main() -> None:
            user.set(b"the program")
            async with quorate.AsyncClient(self.url) as q:

                @q.worker(self.name)
                async def worker(job: quorate.Job) -> None:
                    seen.append(user.get())
                    user.set(job.body)
                    await q.get(self.name)
                    seen.append(user.get())
                    if job.body == b"b":
                        worker.stop()

                await asyncio.wait_for(worker.run(), PATIENCE)

        asyncio.run(main())
        self.assertEqual(seen, [b"nobody", b"a", b"nobody", b"b"])

    def test_a_job_does_not_see_the_variables_of_the_program(self) -> None:
        session = contextvars.ContextVar("session", default=None)
        self.addCleanup(session.reset, session.set("of the command"))
        job = self.q.submit(self.name, "")
        self.q.worker(self.name)(lambda job: [session.get()]).run_until_empty()
        self.assertEqual(job.result(0), [None])

    def test_a_stuck_thread_loses_its_place_and_its_lock(self) -> None:
        end = threading.Event()
        self.addCleanup(end.set)

        @self.q.worker(self.name, time_limit=2)
        def worker(job: quorate.Job) -> None:
            job.lock(self.name)
            job.transaction.set(self.name, job.failures)
            if job.attempt == 1:
                end.wait()

        self.q.publish(self.name, "")
        with self.assertLogs("quorate", "ERROR"):
            self.start_worker(worker)
            poll("the second attempt commits", lambda: self.q.get(self.name) == b"1")

    def test_the_time_limit_stands_still_while_a_job_waits_for_its_lock(self) -> None:
        end = threading.Event()
        self.addCleanup(end.set)

        @self.q.worker(self.name, concurrency=3, time_limit=1)
        def worker(job: quorate.Job) -> None:
            if b"waits" in job.body:
                job.lock(self.name)
            if b"hangs" in job.body:
                end.wait()
            job.transaction.set(self.name, job.body)

        self.q.configure_topic(self.name, max_failures=1)
        self.start_worker(worker)
        with self.q.lock(self.name):
            self.q.publish_many(self.name, ["waits", "waits and hangs"])
            self.wait_for_lock(holding=1, waiting=2)
            self.q.publish(self.name, "hangs")
            self.assertEqual(self.q.fetch(self.name + ".dlq", wait=PATIENCE)[0].body, b"hangs")
        self.assertEqual(self.q.fetch(self.name + ".dlq", wait=PATIENCE)[0].body, b"waits and hangs")
        poll("the healthy job commits", lambda: self.q.get(self.name) == b"waits")

    def test_a_delay_may_have_400_days(self) -> None:
        for kind in (quorate.Postpone, quorate.Retry):
            job = self.q.submit(self.name, "")

            @self.q.worker(self.name)
            def worker(_: quorate.Job, kind: type[Exception] = kind) -> None:
                raise kind(400 * 86_400)

            worker.run_until_empty()
            self.assertAlmostEqual(job.info().groups[0].due_in, 400 * 86_400, delta=PATIENCE)
            self.assertRaisesRegex(quorate.UsageError, "400 days", kind, 400 * 86_400 + 0.001)

    def test_only_32_stuck_threads_are_replaced(self) -> None:
        started, ends = [], threading.Semaphore(0)
        self.addCleanup(ends.release, 100)

        @self.q.worker(self.name, concurrency=4, time_limit=0.1)
        def worker(job: quorate.Job) -> None:
            started.append(job.id)
            ends.acquire()

        self.q.configure_topic(self.name, max_failures=1)
        self.q.publish_many(self.name, [""] * 50)
        with self.assertLogs("quorate", "ERROR") as logs:
            self.start_worker(worker)
            poll("all places are stuck", lambda: self.stored_messages(self.name + ".dlq") >= 36)
            poll("the log says so", lambda: "have taken all slots" in str(logs.output))
        rest = []
        poll("the others are left", lambda: rest.extend(self.q.fetch(self.name, count=50)) or len(rest) == 14)
        self.assertEqual(len(started), 36)
        self.q.publish(self.name, "")
        ends.release()
        poll("a thread that ends is replaced", lambda: len(started) == 37)

    def test_a_deadlock_of_job_locks_is_no_failure(self) -> None:
        both, failures = threading.Barrier(2), []

        @self.q.worker(self.name, concurrency=2)
        def worker(job: quorate.Job) -> None:
            failures.append(job.failures)
            first, second = job.body.decode()
            job.lock(self.name + first)
            if job.attempt == 1:
                both.wait(PATIENCE)
            job.lock(self.name + second)
            job.transaction.increment(self.name)

        self.q.publish_many(self.name, ["ab", "ba"])
        self.start_worker(worker)
        poll("both commit", lambda: self.q.get(self.name) == b"2")
        self.assertEqual(failures, [0, 0, 0])

    def test_a_lost_job_lock_is_no_failure_but_another_stale_fence_is(self) -> None:
        failures = []

        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            failures.append(job.failures)
            lock = job.lock(self.name)
            job.transaction.increment(self.name)
            if job.attempt <= 2:
                self.cluster.call("LOCKFORCE", self.name)
            if job.attempt == 2:
                self.q.commit(quorate.Transaction().fence(lock).increment(self.name))
            if job.attempt == 3:
                job.transaction.call("FENCE", self.name + ":other", 1)

        self.q.publish(self.name, "")
        self.start_worker(worker)
        poll("it commits", lambda: self.q.get(self.name) == b"1")
        self.assertEqual(failures, [0, 0, 0, 1])

    def test_an_interrupted_release_frees_the_lock(self) -> None:
        interruption = mock.patch.object(quorate.AsyncLock, "release", side_effect=KeyboardInterrupt)
        lock = self.q.lock(self.name, ttl=3600)
        with interruption, self.assertRaises(KeyboardInterrupt), lock:
            pass
        self.wait_for_lock(holding=0, waiting=0)

    def test_an_interruption_before_the_first_line_of_the_exit_frees_the_lock(self) -> None:
        lock = self.q.lock(self.name, ttl=3600)
        self.addCleanup(sys.settrace, sys.gettrace())
        for _ in range(2):
            with self.assertRaises(KeyboardInterrupt), lock:
                self.assertTrue(hasattr(lock, "__exit__"))
                self.assertEqual(self.q.call("FENCE", self.name, lock.token), 1)
                sys.settrace(mock.Mock(side_effect=KeyboardInterrupt))
        self.wait_for_lock(holding=0, waiting=0)

    def test_signals_at_any_moment_leave_no_lock_renewed(self) -> None:
        program = self.start_program("""
import random
def interrupt(*_):
    if is_armed:
        raise KeyboardInterrupt
signal.signal(signal.SIGALRM, interrupt)
errors = []
for _ in range(500):
    try:
        is_armed = True
        signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00001, 0.002))
        with q.lock(name, shared=True, ttl=2):
            pass
        is_armed = False
    except (KeyboardInterrupt, quorate.LockLostError) as error:
        is_armed = False
        errors.append(error)
    q.get(name)
print("done")
input()
""")
        self.assertEqual(next_line(program), "done")
        self.wait_for_lock(holding=0, waiting=0)

    def test_a_failed_computation_passes_its_turn(self) -> None:
        with self.assertRaises(ZeroDivisionError):
            self.q.get_or_compute(self.name, lambda: 1 // 0, wait=60)
        other = self.connect(self.url, timeout=600)
        self.assertEqual(
            in_thread(lambda: other.get_or_compute(self.name, lambda: 1, wait=60)).result(PATIENCE), b"1"
        )

    def test_a_schedule_recovers_does_not_overlap_and_is_removed(self) -> None:
        q, topic, jobs, end = self.q, self.name, queue.Queue(), threading.Event()
        q.set(f"{topic}{{{topic}}}:schedule:s", json.dumps({"rule": {"every": 50}, "next": 10**13}))
        worker = q.worker(topic, concurrency=4)(lambda job: (jobs.put(job), end.wait(PATIENCE)))
        worker.schedule("s", every=0.05, overlap=False)
        running, times = self.start_worker(worker), set()
        jobs.get(timeout=PATIENCE)
        poll("five times pass", lambda: times.add(q.schedules(topic)[0].next) or len(times) > 5)
        self.assertEqual((jobs.qsize(), self.stored_messages(topic)), (0, 2))
        end.set()
        worker.stop()
        running.result(PATIENCE)
        self.assertEqual([(each.name, each.every) for each in q.schedules(topic)], [("s", 0.05)])
        self.assertTrue(q.remove_schedule(topic, "s"))
        self.assertEqual((q.schedules(topic), q.remove_schedule(topic, "never")), ([], False))

    def test_the_cron_examples_of_all_libraries(self) -> None:
        if not importlib.util.find_spec("cronsim"):
            skip("the cron examples, because cronsim is missing")
        table = json.loads((Path(__file__).resolve().parents[3] / "tests/data/cron.json").read_text())
        for example in table["examples"]:
            with self.subTest(example["cron"]):
                rule = make_rule(None, example["cron"], example.get("timezone", "UTC"))
                texts = [example.get("after", table["after"]), *example["times"]]
                times = [
                    int(datetime.strptime(text, "%Y-%m-%dT%H:%M%z").timestamp()) * 1000 for text in texts
                ]
                self.assertEqual(rule["cron"], example["stored"])
                self.assertEqual([next_time(rule, time) for time in times[:-1]], times[1:])
        for cron in table["refused"]:
            self.assertRaises(quorate.UsageError, make_rule, None, cron, "UTC")
        for zone in table["zones"]:
            make_rule(None, "@daily", zone)
        for zone in table["refused_zones"]:
            self.assertRaises(quorate.UsageError, make_rule, None, "@daily", zone)
