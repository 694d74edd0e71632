"""The workers of one process. tests/libraries/apps has the scenarios with real crashes."""

import threading

from nodes import PATIENCE, poll
from quorate._worker import suspects

from .support import NodeTest


class SuspectTest(NodeTest):
    def test_a_suspect_waits_for_the_jobs_of_another_worker_and_holds_its_next_up(self) -> None:
        other, events, may_end = f"{self.name}:other", [], threading.Event()
        self.addCleanup(may_end.set)

        @self.connect(self.url).worker(other, concurrency=2)
        def busy(job):
            events.append(job.body.decode())
            may_end.wait(PATIENCE)
            events.append("ended")

        suspect = self.q.submit(self.name, "")
        for _ in range(3):
            crashing = self.connect(self.url)
            self.assertTrue(crashing.fetch(self.name, wait=PATIENCE))
            crashing.close()
        self.q.publish(other, "first")
        self.start_worker(busy)
        poll("the first job", lambda: events)
        self.start_worker(self.q.worker(self.name)(lambda job: events.append("suspect")))
        poll("the suspect waits", lambda: suspects.line)
        second = self.q.submit(other, "second")
        may_end.set()
        suspect.result(PATIENCE)
        second.result(PATIENCE)
        self.assertEqual(events, ["first", "ended", "suspect", "second", "ended"])
