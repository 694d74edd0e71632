"""Results, progress, reasons, hooks, and the calls that steer jobs."""

import asyncio
import contextlib
import math
import pickle
import signal
import threading
from datetime import datetime
from unittest import mock

import quorate
from nodes import PATIENCE, Cluster, poll

from .support import NodeTest, in_thread, server


class JobTest(NodeTest):
    def work(self, handler, topic=None, **options):
        in_thread(self.q.worker(topic or self.name, **options)(handler).run_until_empty).result(PATIENCE)

    def reason(self, handle):
        with self.assertRaises(quorate.JobFailedError) as caught:
            handle.result(PATIENCE)
        return pickle.loads(pickle.dumps(caught.exception)).reason

    def use_cluster(self, *flags, **options):
        self.cluster = Cluster(server(), *flags, size=1, **options)
        self.addCleanup(self.cluster.close)
        self.q = self.connect(f"quorate://{self.cluster.nodes[0].address}")


class ResultsTest(JobTest):
    def test_the_transfer_of_a_result_may_outlast_the_timeout_of_the_client(self):
        handle = self.q.submit(self.name, "a")
        self.work(lambda _: bytes(3_000_000))
        proxy, url = self.proxy()
        caller = self.connect(url).with_timeout(0.2)
        proxy.seconds_per_byte = 1e-6
        self.assertEqual(len(caller.job(self.name, handle.id).result(PATIENCE)), 3_000_000)

    def test_results_and_progress_have_the_shared_format_in_any_shard(self):
        self.use_cluster(shards=4)
        for topic, base in (("a", "a{a}"), ("b", "b{b}"), ("x{c}", "x{c}")):
            values = [{"é": [1]}, None, 0, "", "\udc80"]
            handles = [self.q.submit(topic, value, json=True, result_ttl=900) for value in values]
            plain = self.q.job(topic, self.q.publish(topic, "1"))
            self.work(lambda job: job.set_progress(job.data) or job.data, topic, json=True)
            self.assertEqual([self.q.job(topic, str(h.id)).result(PATIENCE) for h in handles], values)
            self.assertEqual([h.progress() for h in handles], values)
            self.assertEqual(
                (handles[1].state(), handles[1].cancel(), plain.state()), ("done", False, "gone")
            )
            for key in (f"{base}:{kind}:{handles[0].id}" for kind in ("result", "progress")):
                self.assertEqual(self.q.get(key).decode(), 'json:{"é":[1]}')
                self.assertTrue(600 < self.q.ttl(key) <= 900)

    def test_a_wrong_lifetime_counts_as_the_default(self):
        ids = [
            self.q.publish(self.name, b"\xff", headers={"quorate-result": t}) for t in ("", 0, -1, "9" * 30)
        ]
        self.work(lambda job: job.body)
        self.assertEqual([self.q.job(self.name, id).result(PATIENCE) for id in ids], [b"\xff"] * 4)

    def test_what_cannot_be_parsed_or_stored_rejects_the_job(self):
        results = [object(), math.nan, bytes(8 << 20), bytes(9 << 20)]
        expected = {0: "neither JSON", 1: "neither JSON", 2: "too large", 3: "too large"}
        expected |= dict.fromkeys((b"\xff", "NaN", "[" * 100_000), "the body is not JSON")
        handles = {self.q.submit(self.name, body): text for body, text in expected.items()}
        self.work(lambda job: job.transaction.increment(self.name) and results[job.data], json=True)
        for handle, text in handles.items():
            self.assertIn(text, self.reason(handle))
        self.assertIsNone(self.q.get(self.name))

    def test_wrong_arguments_publish_nothing(self):
        for kind, call in (
            (ValueError, lambda: self.q.submit(self.name, math.nan, json=True)),
            (TypeError, lambda: self.q.submit(self.name, {})),
            (quorate.UsageError, lambda: self.q.submit(self.name, "", result_ttl=0)),
            (quorate.UsageError, lambda: self.q.submit("a{}b", "")),
            (quorate.TooLargeError, lambda: self.q.submit("a" * 600, "")),
            (quorate.TooLargeError, lambda: self.q.submit(self.name, "", headers={"a": "b" * 9000})),
            (quorate.UsageError, lambda: self.q.job(self.name, "1@1")),
            (TypeError, lambda: self.q.configure_topic(self.name, rate=5)),
        ):
            self.assertRaises(kind, call)
        self.assertEqual(self.stored_messages(self.name), 0)
        for id in (0, 7, 2**63 - 1):
            self.assertRaises(quorate.JobGoneError, self.q.job(self.name, id).result, PATIENCE)

    def test_a_failed_job_says_why_and_keeps_its_id_in_a_retry(self):
        self.q.configure_topic(self.name, max_failures=1)
        handle = self.q.submit(self.name, "x", key="k", headers={"a": "b"})
        self.assertRaises(TimeoutError, handle.result, 0)
        self.work(lambda job: 1 / 0)
        self.assertRegex(
            self.reason(handle), r"^ZeroDivisionError: division by zero\nTraceback.*\n.*test_jobs"
        )
        (info,) = self.q.jobs(self.name, state="dead")
        self.assertEqual((info.first_id, info.body, info.reason), (handle.id, b"x", self.reason(handle)))
        self.assertEqual((info.groups[0].dlq, handle.retry()), (f"{self.name}.dlq".encode(), True))
        self.work(lambda job: [job.first_id, (job.key + job.headers["a"]).decode(), job.age < PATIENCE])
        self.assertEqual(handle.result(PATIENCE), [handle.id, "kb", True])

    def test_each_failure_has_a_reason(self):
        class BrokenError(Exception):
            def __str__(self):
                raise ValueError

        errors = {
            "^why$": quorate.Reject("why"),
            "^Retry: 1": quorate.Retry(1),
            "^BrokenError": BrokenError(),
            r"(?s)^ValueError: \\udc80é.*in fail.*éend$": ValueError("\udc80" + "é" * 9000 + "end"),
        }

        def fail(job):
            raise errors[job.data]

        self.q.configure_topic(self.name, max_failures=1)
        handles = {pattern: self.q.submit(self.name, pattern, json=True) for pattern in errors}
        self.work(fail, json=True)
        handles["time limit of 0.05 s"] = self.q.submit(self.name, "")
        self.work(lambda job: poll("the limit", lambda: job.lost), time_limit=0.05)
        handles["^by hand$"] = self.q.submit(self.name, "")
        self.q.nack(*self.q.fetch(self.name), reason="by hand")
        handles["."] = self.q.submit(self.name, "")
        self.start_program("q.worker(name)(lambda job: os._exit(1)).run()")
        for pattern, handle in handles.items():
            self.assertRegex(self.reason(handle), pattern)
            self.assertTrue(handle.info().reason)
        self.work(lambda job: "no result", self.name + ".dlq")
        self.assertEqual(list(self.q.scan(self.name + "*")), [])

    def test_the_first_result_of_several_groups_stays(self):
        for group in "ab":
            self.q.call("GROUPADD", self.name, group)
        handle = self.q.submit(self.name, "")
        for group in "ab":
            self.work(lambda job: job.group, group=group)
        self.assertEqual(handle.result(PATIENCE), b"a")
        self.assertRaises(quorate.RefusedError, self.work, print, group="unknown")

    def test_a_wait_and_progress_outlast_an_outage(self):
        self.use_cluster()
        node, submitted = self.cluster.nodes[0], self.q.submit(self.name, "")
        hasty = self.q.with_timeout(1)
        handle = hasty.job(self.name, submitted.id)
        waiting, events = in_thread(handle.result), []

        @hasty.worker(self.name)
        def worker(job):
            if not events:
                events.append("outage")
                node.signal(signal.SIGKILL)
                job.set_progress(1)
                self.assertRaises(TimeoutError, handle.result, 0)
                node.start()
            return 7

        self.start_worker(worker)
        self.assertEqual(waiting.result(PATIENCE), 7)

    def test_more_callers_wait_than_a_connection_allows(self):
        async def main():
            async with quorate.AsyncClient(self.url) as q:

                @q.worker(self.name, json=True, concurrency=32)
                async def worker(job):
                    return job.data

                handles = await asyncio.gather(*(q.submit(self.name, n) for n in range(600)))
                results = asyncio.gather(*(handle.result(PATIENCE) for handle in handles))
                async with q.lock(self.name), worker.running():
                    self.assertEqual(await results, list(range(600)))

        asyncio.run(main())

    def test_the_schedules_of_a_json_worker_have_json_bodies(self):
        seen = {}
        worker = self.q.worker(self.name, json=True)(lambda job: seen.update({type(job.data): job.data}))
        worker.schedule("default", every=0.1)
        worker.schedule("given", every=0.1, body=[1])
        with worker.running():
            poll("both jobs", lambda: len(seen) == 2)
        self.assertEqual(seen[list], [1])
        datetime.fromisoformat(seen[str])


class SteeringTest(JobTest):
    def test_a_removed_job_is_told_so_and_commits_nothing(self):
        def handler(job):
            job.transaction.increment(self.name)
            self.q.remove_jobs(self.name, job.first_id)
            if job.body == b"progress":
                job.set_progress(1)
            else:
                poll("the loss", lambda: job.lost)
            lost.append(job.lost)

        lost = []
        for body in ("progress", "push"):
            handle = self.q.submit(self.name, body)
            self.work(handler, lease=3600)
            self.assertRaises(quorate.JobGoneError, handle.result, PATIENCE)
        self.assertEqual((lost, list(self.q.scan(self.name + "*"))), ([True, True], []))

    def test_a_job_is_told_of_its_removal_while_the_worker_still_starts_threads(self):
        def handler(job):
            self.q.remove_jobs(self.name, job.first_id)
            # This reply follows the message about the removal.
            self.q.set(self.name, 1)
            lost.append(job.lost)

        def start_slowly(thread, start=threading.Thread.start):
            start(thread)
            if thread.name == "quorate-worker":
                poll("the first job", lambda: lost)

        lost = []
        self.q.publish(self.name, "")
        with mock.patch.object(threading.Thread, "start", start_slowly):
            self.work(handler, lease=3600)
        self.assertEqual(lost, [True])

    def test_many_jobs_are_listed_retried_and_removed(self):
        ids = self.q.publish_many(self.name, range(1100))
        late = self.q.publish(self.name, "", delay=3600)
        self.assertEqual([job.id for job in self.q.jobs(self.name, state="ready")], ids)
        self.assertTrue(3000 < self.q.job(self.name, late).info().groups[0].due_in < 3601)
        changes = quorate.Transaction().retry_jobs(self.name, late).remove_jobs(self.name, ids[0])
        self.assertEqual(self.q.commit(changes), [1, 1])
        self.assertEqual((self.q.remove_jobs(self.name, *ids), self.q.retry_jobs(self.name)), (1099, 0))
        self.assertEqual([(job.id, job.state) for job in self.q.jobs(self.name)], [(late, "ready")])

    def test_a_paused_topic_delivers_nothing(self):
        handle = self.q.submit(self.name, "")
        for steer, state in ((self.q.pause_topic, "ready"), (self.q.resume_topic, "done")):
            steer(self.name)
            self.work(lambda job: None)
            self.assertEqual(handle.state(), state)

    def test_a_worker_does_not_fetch_ahead_from_a_topic_with_a_limit(self):
        def handler(job):
            if job.body == b"30":
                ahead.append([j.id for j in self.q.jobs(self.name, state="leased") if j.id > job.id])

        ahead = []
        for rate, max_leased in (((1000, 60), False), (False, 20)):
            self.q.configure_topic(self.name, rate=rate, max_leased=max_leased)
            self.q.publish_many(self.name, range(60))
            self.work(handler)
        self.assertEqual(ahead, [[], []])


class Stamping(quorate.Hook):
    def __init__(self):
        self.ids = []

    @contextlib.contextmanager
    def around_publish(self, message):
        message.optional_headers["stamp"] = message.body
        yield
        self.ids.append(message.id)

    def around_handle(self, job):
        return contextlib.suppress(Exception)


class HooksTest(JobTest):
    def test_a_hook_surrounds_each_way_to_publish(self):
        self.q.publish(self.name + "-in", "")
        self.q.add_hook(hook := Stamping())
        with self.q.lock(self.name) as lock:
            self.q.publish(self.name, "a", key="HEADER", headers={"own": 1}, fence=lock)
        self.q.submit(self.name, "b")
        self.q.publish_many(self.name, ["c"])
        self.work(lambda job: job.transaction.publish(self.name, "d"), self.name + "-in")
        self.q.publish(self.name, "large" * 2000)
        self.q.publish_many(self.name, ["large" * 2000])
        self.q.publish_many(self.name, ["e"])
        self.q.commit(
            quorate.Transaction().publish(self.name, "f", headers=dict.fromkeys(map(str, range(32)), ""))
        )
        jobs = list(self.q.jobs(self.name))
        self.assertEqual(b"".join(job.headers.get("stamp", b"-") for job in jobs), b"abcd--e-")
        self.assertEqual((jobs[0].key, jobs[0].headers["own"]), (b"HEADER", b"1"))
        self.assertEqual([job.id for job in jobs], hook.ids)

    def test_a_hook_cannot_hide_a_failure(self):
        self.q.add_hook(Stamping())
        handle = self.q.submit(self.name, "no JSON")
        self.work(print, json=True)
        self.assertEqual(handle.state(), "dead")
