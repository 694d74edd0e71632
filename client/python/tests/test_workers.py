"""Messages and workers."""

import queue
import signal
import threading
import time
from datetime import UTC, datetime, timedelta
from unittest import mock

import quorate
from nodes import PATIENCE, Cluster, poll
from proxy import RefusingProxy
from quorate._protocol import frames

from .support import NodeTest, in_thread, next_line, server


class MessagesTest(NodeTest):
    def test_the_options_of_publish(self) -> None:
        q, topic = self.q, self.name
        self.assertEqual(q.publish(topic, "id", id="x"), q.publish(topic, "dropped", id="x"))
        self.assertEqual(q.publish(topic, "unique", unique="x"), q.publish(topic, "dropped", unique="x"))
        q.publish(topic, "urgent", priority=9, ttl=3600)
        q.publish(topic, "later", delay=3600)
        q.publish(topic, "later", at=datetime.now(UTC) + timedelta(days=400))
        q.publish(topic, "first of its key", key="k", priority=0)
        q.publish(topic, "second of its key", key="k", priority=0)
        bodies = [message.body for message in q.fetch(topic, count=10)]
        self.assertEqual(bodies, [b"urgent", b"id", b"unique", b"first of its key"])
        with self.assertRaisesRegex(quorate.UsageError, "time zone"):
            q.publish(topic, "", at=datetime.now())

    def test_the_deliveries_of_this_server_are_not_decoded_field_by_field(self) -> None:
        self.q.publish_many(self.name, [""] * 100)
        with mock.patch.object(frames, "_decode", wraps=frames._decode) as decode:
            self.assertEqual(len(self.q.call("FETCH", self.name, "COUNT", 100, "FULL")), 100)
        self.assertLess(decode.call_count, 200)

    def test_messages_are_fetched_and_answered(self) -> None:
        q, topic = self.q, self.name
        q.configure_topic(topic, max_length=3, backoff=[], lease=600, key_limit=2, dedup=5)
        ids = q.publish_many(topic, ["a", "b", "c"])
        with self.assertRaises(quorate.RefusedError) as caught:
            q.publish(topic, "d")
        self.assertEqual(caught.exception.code, "QFULL")
        a, b, c = q.fetch(topic, count=5, detached=True)
        self.assertEqual([a.id, b.id, c.id], ids)
        self.assertTrue(q.extend(a, 100) and q.nack(b, keep=True) and q.nack(c, dead=True))
        self.assertEqual((q.ack(a, c), q.extend(a, 100), q.nack(a)), (1, False, False))
        self.assertEqual([(m.body, m.attempt) for m in q.fetch(topic, wait=PATIENCE)], [(b"b", 2)])
        self.assertEqual((q.fetch(topic, wait=0.01), self.stored_messages(topic + ".dlq")), ([], 1))


class WorkersTest(NodeTest):
    def wait_until_empty(self) -> None:
        poll("the topic is empty", lambda: self.stored_messages(self.name) == 0)

    def test_each_of_many_jobs_runs_once(self) -> None:
        bodies: list[int] = []
        self.q.publish_many(self.name, range(1500))
        self.start_worker(self.q.worker(self.name, concurrency=2)(lambda job: bodies.append(int(job.body))))
        self.wait_until_empty()
        self.assertEqual(sorted(bodies), list(range(1500)))

    def test_a_job_that_ends_too_late_is_logged(self) -> None:
        self.q.publish_many(self.name, ["acknowledged", "committed"])

        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            self.q.ack(job)  # Ends the delivery behind the worker's back.
            if job.body == b"committed":
                job.transaction.increment(self.name)

        with self.assertLogs("quorate", "WARNING") as logs:
            self.start_worker(worker)
            self.wait_until_empty()
            poll("two warnings", lambda: len(logs.output) >= 2)
        self.assertRegex(" ".join(sorted(logs.output)), "1 jobs .* too late.* is not committed")
        self.assertIsNone(self.q.get(self.name))

    def test_full_memory_is_no_failure_of_a_job(self) -> None:
        self.cluster = Cluster(server(), "--store-max-memory=1m", size=1)
        self.addCleanup(self.cluster.close)
        q = self.connect(f"quorate://{self.cluster.nodes[0].address}")
        q.configure_topic(self.name, max_failures=1)
        q.publish(self.name, "large")

        @q.worker(self.name, lease=3)
        def worker(job: quorate.Job) -> None:
            job.transaction.set("result", bytes(2 << 20) if job.attempt == 1 else "small")

        with self.assertLogs("quorate", "WARNING"):
            self.start_worker(worker)
            self.wait_until_empty()
        self.assertEqual(q.get("result"), b"small")

    def test_a_duplicate_is_found_on_a_full_node(self) -> None:
        proxy = RefusingProxy(self.cluster.nodes[0].port, "repeated request", "OOM", "the node is full")
        self.addCleanup(proxy.close)
        q = self.connect(f"quorate://{proxy.address}")
        first = {option: q.submit(self.name, "", **{option: option}).id for option in ("name", "id")}
        for option, id in first.items():
            same = {"topic": self.name, "body": "repeated request", option: option}
            handle = q.submit(**same)
            self.assertEqual((handle.id, handle.duplicate, q.publish(**same)), (id, True, id))
            self.assertEqual(q.publish_full(**same), quorate.Published(id=id, duplicate=True))
            self.assertRaisesRegex(quorate.RefusedError, "OOM", q.submit, **same | {option: "new"})

    def test_run_until_empty_does_not_wait_for_room(self) -> None:
        self.q.configure_topic(full := f"{self.name}:next", max_length=1)
        self.q.publish(full, "")
        job = self.q.job(self.name, self.q.publish(self.name, ""))
        worker = self.q.worker(self.name, lease=3600)(lambda job: job.transaction.publish(full, ""))
        with self.assertLogs("quorate", "WARNING"):
            in_thread(worker.run_until_empty).result(PATIENCE)
        self.assertEqual(job.info().failures, 0)

    def test_handlers_run_concurrently_in_a_group(self) -> None:
        together = threading.Barrier(4, timeout=PATIENCE)
        self.q.call("GROUPADD", self.name, "audit")
        self.q.call("GROUPDEL", self.name, "default")
        self.q.publish_many(self.name, range(4))
        self.start_worker(self.q.worker(self.name, concurrency=4, group="audit")(lambda job: together.wait()))
        self.wait_until_empty()

    def test_transactions_commit_once_although_replies_are_lost(self) -> None:
        proxy, url = self.proxy()

        @self.connect(url).worker(self.name)
        def worker(job: quorate.Job) -> None:
            job.transaction.increment(self.name).publish(self.name + ":next", job.body)
            proxy.replies_to_drop = job.attempt == 1

        self.q.publish_many(self.name, range(5))
        self.start_worker(worker)
        self.wait_until_empty()
        self.assertEqual((self.q.get(self.name), self.stored_messages(self.name + ":next")), (b"5", 5))

    def test_failures_are_retried_and_end_as_dead_letters(self) -> None:
        attempts = []

        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            attempts.append(job.body)
            job.transaction.set(self.name, "is never committed")
            if job.body == b"aborts":
                job.transaction.call("FENCE", self.name, 1)
                return
            raise {b"fails": StopIteration(), b"rejected": quorate.Reject(), b"retried": quorate.Retry(0)}[
                job.body
            ]

        self.q.configure_topic(self.name, max_failures=2, backoff=[0.01])
        self.q.publish_many(self.name, ["aborts", "fails", "rejected", "retried"])
        with self.assertLogs("quorate", "ERROR"):
            self.start_worker(worker)
            poll("four dead letters", lambda: self.stored_messages(self.name + ".dlq") == 4)
        self.assertEqual(
            sorted(attempts), [b"aborts"] * 2 + [b"fails"] * 2 + [b"rejected"] + [b"retried"] * 2
        )
        self.assertIsNone(self.q.get(self.name))

    def test_without_a_backoff_of_the_topic_a_failed_job_still_waits(self) -> None:
        self.q.publish(self.name, "")
        self.start_worker(self.q.worker(self.name)(lambda job: 1 / 0))
        poll("the job is delayed", lambda: self.q.call("QINFO", self.name)["groups"][0]["delayed"] == 1)

    def test_a_backoff_of_zero_is_not_taken_for_the_default(self) -> None:
        self.q.configure_topic(self.name, backoff=[0])
        self.q.publish(self.name, "")
        # With the worker's own delays, 16 failures take more than half an hour.
        self.start_worker(self.q.worker(self.name)(lambda job: 1 / 0))
        poll("a dead letter", lambda: self.stored_messages(self.name + ".dlq"))

    def test_a_lease_is_extended_while_the_handler_runs_and_its_loss_is_noticed(self) -> None:
        jobs: queue.Queue[quorate.Job] = queue.Queue()

        @self.q.worker(self.name, lease=3)
        def worker(job: quorate.Job) -> None:
            jobs.put(job)
            poll("the job is lost", lambda: job.lost)
            job.transaction.set(self.name, "too late")

        self.q.publish(self.name, "")
        running = self.start_worker(worker)
        job = jobs.get(timeout=PATIENCE)
        first_end = time.monotonic() + 3

        def lease_end() -> float:
            return time.monotonic() + int(self.q.call("QLEASES", self.name)[0]["ttl"]) / 1000

        poll("the lease is extended", lambda: lease_end() > first_end + 0.5)
        self.assertEqual((jobs.empty(), job.lost), (True, False))
        worker.stop()
        self.assertEqual(self.q.ack(job), 1)
        running.result(PATIENCE)
        self.assertIsNone(self.q.get(self.name))

    def test_a_detached_job_outlasts_its_connection(self) -> None:
        proxy, url = self.proxy()
        q, attempts = self.connect(url), []

        @q.worker(self.name, concurrency=2, detached=True)
        def worker(job: quorate.Job) -> None:
            attempts.append(job.attempt)
            if job.attempt == 1:
                proxy.replies_to_drop = 1
                q.increment(self.name)

        self.q.publish(self.name, "")
        self.start_worker(worker)
        self.wait_until_empty()
        self.assertEqual((attempts, proxy.connections), ([1], 2))

    def test_jobs_do_not_wait_behind_a_slow_one_and_a_stop_causes_no_failure(self) -> None:
        is_slow, may_end = threading.Event(), threading.Event()
        self.addCleanup(may_end.set)

        @self.q.worker(self.name, grace=0.05)
        def worker(job: quorate.Job) -> None:
            if int(job.body) == 40:
                is_slow.set()
                may_end.wait()

        self.q.configure_topic(self.name, max_failures=1)
        self.q.publish_many(self.name, range(60))
        running = self.start_worker(worker)
        is_slow.wait(PATIENCE)
        poll("the others are back", lambda: self.q.call("QINFO", self.name)["groups"][0]["ready"] == 19)
        worker.stop()
        running.result(PATIENCE)
        self.assertEqual([int(m.body) for m in self.q.fetch(self.name, count=60)], list(range(40, 60)))

    def test_an_idle_worker_stops_if_all_nodes_vanish_during_its_stop(self) -> None:
        proxy, url = self.proxy()
        worker = self.connect(url, timeout=10 * PATIENCE).worker(self.name, grace=10 * PATIENCE)(print)
        self.q.configure_topic(self.name, max_failures=1)
        running = self.start_worker(worker)
        poll("the FETCH", lambda: self.q.call("QINFO", self.name)["groups"][0]["waiting"] == 1)
        proxy.is_cut = True
        worker.stop()
        poll("the loss of CANCEL", lambda: proxy.has_lost_bytes)
        proxy.close()
        running.result(PATIENCE)

    def test_sigterm_lets_the_running_job_commit(self) -> None:
        self.q.publish_many(self.name, ["first", "second"])
        program = self.start_program("""
@q.worker(name)
def worker(job):
    print("begun")
    while signal.getsignal(signal.SIGTERM) != signal.SIG_DFL:
        time.sleep(0.01)
    job.transaction.set(name, job.body)
worker.run()
""")
        self.assertEqual(next_line(program), "begun")
        program.send_signal(signal.SIGTERM)
        self.assertEqual(program.wait(PATIENCE), 0)
        self.assertEqual((self.q.get(self.name), self.stored_messages(self.name)), (b"first", 1))

    def test_errors_that_need_a_person_end_the_worker(self) -> None:
        async def handler(job: quorate.Job) -> None:
            pass

        with self.assertRaisesRegex(quorate.UsageError, "AsyncClient"):
            self.q.worker(self.name)(handler)
        self.q.configure_topic(self.name, max_failures=1)
        self.q.publish(self.name, "")
        with self.assertRaisesRegex(quorate.UsageError, "AsyncClient"):
            self.q.worker(self.name)(lambda job: handler(job)).run()
        with self.assertRaisesRegex(quorate.UsageError, "generator"):
            self.q.worker(self.name)(lambda job: (yield)).run()
        self.assertEqual(self.stored_messages(self.name), 1)
        with self.assertRaisesRegex(quorate.RefusedError, "NOGROUP"):
            self.q.worker(self.name, group="unknown")(print).run()
