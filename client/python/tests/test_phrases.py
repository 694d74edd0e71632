"""Programs match phrases in error texts, so a reworded text keeps the phrases of each release."""

import contextlib
from collections.abc import Iterator

import quorate
from nodes import PATIENCE
from quorate.testing import Node

from .support import NodeTest


class PhraseTest(NodeTest):
    @contextlib.contextmanager
    def assert_phrases(self, *phrases: str) -> Iterator[None]:
        with self.assertRaises((quorate.Error, TimeoutError)) as raised:
            yield
        for phrase in phrases:
            self.assertIn(phrase, str(raised.exception))

    def test_results(self) -> None:
        with self.assert_phrases("proper {tag}", "valid {tag}"):
            self.q.submit("a{}", "")
        with self.assert_phrases("no result of", "has arrived in time", "timed out waiting for the result"):
            self.q.submit(self.name, "").result(0.01)

    def test_a_late_result_gets_advice(self) -> None:
        with self.assert_phrases("in time; check that a worker runs", "quorate show problems"):
            self.q.submit(self.name, "").result(0.01)

    def test_schedules(self) -> None:
        with self.assert_phrases("proper {tag}", "valid {tag}"):
            self.q.worker("a}b")(print).schedule("s", every=1)
        worker = self.q.worker(self.name)(print)
        worker.schedule("s", every=1)
        self.q.set(f"{self.name}{{{self.name}}}:schedule:s", "text")
        with self.assert_phrases("has a value of another kind", "other than a schedule; delete it"):
            self.start_worker(worker).result(PATIENCE)

    def test_a_second_run(self) -> None:
        worker = self.q.worker(self.name)(print)
        with worker.running(), self.assert_phrases("runs already", "is already running"):
            worker.run_until_empty()

    def test_a_lost_lock(self) -> None:
        with self.assert_phrases("its lease has ended", "its lease expired"), self.q.lock(self.name):
            self.cluster.call("LOCKFORCE", self.name)

    def test_a_node_that_does_not_start(self) -> None:
        with self.assert_phrases("false has not started", "false failed to start"):
            Node(server="false")
