"""Results and times in the history, and the removal of dead children."""

from datetime import UTC, datetime, timedelta

import quorate
from nodes import PATIENCE, poll

from .support import NodeTest


class FinishedJobTest(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.q.configure_topic(self.name, history=(100, 3600))

    def test_the_history_keeps_a_result_up_to_its_limit(self) -> None:
        most = 65_536 - len("bytes:")
        ids = [self.q.publish(self.name, size) for size in (most, most + 1, 2 << 20)]
        self.q.worker(self.name, results_in_history=True)(lambda job: bytes(int(job.body))).run_until_empty()
        fits, *others = [self.q.job(self.name, id) for id in ids]
        self.assertEqual(fits.result(PATIENCE), bytes(most))
        for handle in others:
            self.assertRaisesRegex(quorate.JobGoneError, "too large .* 65536 bytes", handle.result, PATIENCE)
            self.assertIs(handle.history()[0].result_too_large, True)

    def test_a_result_outlasts_its_key_only_on_request(self) -> None:
        def run(**options):
            handle = self.q.submit(self.name, "", result_ttl=0.001)
            self.q.worker(self.name, **options)(lambda job: "declined").run_until_empty()
            poll("the key expires", lambda: not list(self.q.scan(f"*{self.name}*")))
            return handle

        self.assertRaises(quorate.JobGoneError, run().result, PATIENCE)
        kept = run(results_in_history=True)
        self.assertEqual((kept.result(PATIENCE), kept.history()[0].result), ("declined", b'json:"declined"'))

    def test_times_are_in_order_and_select_events(self) -> None:
        handle = self.q.submit(self.name, "")
        published_at = handle.info().published_at
        self.q.worker(self.name)(lambda job: job.step("pay", lambda: 1)).run_until_empty()
        (event,) = handle.history()
        end, later = event.ended_at, event.ended_at + timedelta(milliseconds=1)
        self.assertTrue(published_at <= event.entries[0].at <= end)
        self.assertEqual([it.ended_at for it in self.q.history(self.name, since=end, until=later)], [end])
        self.assertEqual(list(self.q.history(self.name, until=end)) + handle.history(since=later), [])
        self.assertEqual(len(handle.history(since=datetime(1900, 1, 1, tzinfo=UTC))), 1)
        self.assertRaisesRegex(
            quorate.UsageError, "since needs a time zone", handle.history, since=datetime.now()
        )
        self.assertRaisesRegex(TypeError, "until must be a datetime", handle.history, until=5)

    def test_dead_children_are_removed_only_on_request(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            if job.body == b"child":
                raise quorate.Reject("no")
            job.spawn("pay", self.name, "child")
            job.wait_for("never")

        a, b, c, d = [self.q.submit(self.name, "") for _ in range(4)]
        worker.run_until_empty()
        a.cancel(dead_children=True)
        self.assertEqual(self.q.remove_jobs(self.name, b.id, children=True, dead_children=True), 2)
        self.q.commit(quorate.Transaction().remove_jobs(self.name, c.id, dead_children=True))
        self.assertEqual([job.parent_gone for job in self.q.jobs(self.name, state="dead")], [False])
        d.cancel(children=True)
        self.assertEqual([job.parent_gone for job in self.q.jobs(self.name, state="dead")], [True])
