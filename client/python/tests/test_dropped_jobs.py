"""A program learns of a job that is dropped as a duplicate, or because of its TTL."""

import contextlib
import threading
from collections.abc import Iterator

import quorate
from nodes import PATIENCE, poll

from .support import NodeTest


class DuplicateTest(NodeTest):
    def test_a_handle_tells_of_a_duplicate(self) -> None:
        for option in ({"id": 0}, {"unique": "a"}):
            first, second = (self.q.submit(self.name, "", **option) for _ in range(2))
            self.assertEqual((first.duplicate, second.duplicate, second.id), (False, True, first.id))
        self.assertIs(self.q.submit(self.name, "").duplicate, False)
        self.assertIsNone(self.q.job(self.name, first.id).duplicate)

    def test_a_publisher_and_its_hook_get_the_id(self) -> None:
        ids = []

        class Recorder(quorate.Hook):
            @contextlib.contextmanager
            def around_publish(self, message: quorate.Publication) -> Iterator[None]:
                message.headers["tenant"] = "shop"
                yield
                ids.append(message.id)

        self.q.add_hook(Recorder())
        replies = [self.q.publish_full(self.name, "", id=id) for id in ("a", "a", None)]
        self.assertEqual([reply.duplicate for reply in replies], [False, True, False])
        self.assertEqual([reply.id for reply in replies], ids)
        self.assertEqual(self.q.job(self.name, ids[0]).info().headers, {"tenant": b"shop"})

    def test_only_forget_id_frees_the_id_of_a_removed_job(self) -> None:
        q, topic = self.q, self.name
        job = q.submit(topic, "", id="reminder", delay=600)
        for remove in (
            lambda id: q.job(topic, id).cancel(forget_id=True),
            lambda id: q.remove_jobs(topic, id, forget_id=True),
            lambda id: q.commit(quorate.Transaction().remove_jobs(topic, id, forget_id=True))[0],
        ):
            self.assertEqual(remove(job.id), 1)
            job = q.submit(topic, "", id="reminder", delay=600)
            self.assertEqual((job.duplicate, job.state()), (False, "delayed"))
        job.cancel()
        job = q.submit(topic, "", id="reminder")
        self.assertEqual((job.duplicate, job.state()), (True, "gone"))


class ExpiryTest(NodeTest):
    def test_a_worker_warns_only_of_a_job_that_will_be_dropped(self) -> None:
        cases = [
            (quorate.Retry(900), {}, True),
            (quorate.Postpone(900), {"max_failures": 1}, True),
            (ValueError(), {"backoff": [900, 1]}, True),
            (ValueError(), {"backoff": [300, 900]}, False),
            (quorate.Retry(900), {"max_failures": 1}, False),
            (quorate.Retry(900), {"on_expiry": "dead"}, False),
            (quorate.Reject(), {}, False),
        ]

        def handle(job: quorate.Job) -> None:
            raise cases[int(job.body)][0]

        with self.assertLogs("quorate") as logs:
            for at, (_, settings, _) in enumerate(cases):
                self.q.configure_topic(f"{self.name}:{at}", **settings)
                self.q.publish(f"{self.name}:{at}", at, ttl=600)
                self.q.worker(f"{self.name}:{at}")(handle).run_until_empty()
        warned = [f":{at}' will be dropped" in "".join(logs.output) for at in range(len(cases))]
        self.assertEqual(warned, [is_dropped for _, _, is_dropped in cases])

    def stop_after_the_ttl(self) -> quorate.JobHandle:
        release = threading.Event()
        self.addCleanup(release.set)
        with self.q.worker(self.name, grace=0)(lambda job: release.wait()).running():
            job = self.q.submit(self.name, "", ttl=2)
            poll("the TTL is over", lambda: job.info().age > 3)
        return job

    def test_a_worker_that_stops_warns(self) -> None:
        with self.assertLogs("quorate") as logs:
            job = self.stop_after_the_ttl()
        self.assertRegex(logs.output[-1], f"job {job.id} .* will be dropped.*on_expiry")
        self.assertRaises(quorate.JobGoneError, job.result, PATIENCE)

    def test_on_expiry_keeps_the_job_as_a_dead_letter(self) -> None:
        self.assertRaises(quorate.UsageError, self.q.configure_topic, self.name, on_expiry="keep")
        self.q.configure_topic(self.name, on_expiry="dead")
        self.assertRaisesRegex(quorate.JobFailedError, "TTL", self.stop_after_the_ttl().result, PATIENCE)
