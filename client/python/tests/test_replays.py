"""What a replay makes of a list of children that has changed, and of their failures."""

import contextlib
import unittest
from zlib import crc32

import quorate
from quorate._worker.steps.cache import Entry
from quorate._worker.steps.matching import names_for

from .support import NodeTest


def numbers(stored: dict[int, bytes | None], bodies: list[bytes]) -> list[int]:
    children = {
        b"part %d" % number: Entry(b"open", None, b"", 0, False, body and crc32(body))
        for number, body in stored.items()
    }
    by_position = [b"part %d" % number for number in range(len(bodies))]
    return [int(name[5:]) for name in names_for(b"part", by_position, bodies, children, lambda _: False)]


class MatchingTest(unittest.TestCase):
    def test_each_body_gets_its_child(self) -> None:
        for name, stored, bodies, expected in (
            ("another order", {0: b"a", 1: b"b", 2: b"c"}, b"c a b", [2, 0, 1]),
            ("equal bodies", {0: b"a", 1: b"a", 2: b"b"}, b"b a a", [2, 1, 0]),
            ("a gap", {0: b"a", 2: b"c"}, b"c d b a", [2, 1, 3, 0]),
            ("a shorter list", {0: b"a", 1: b"b"}, b"b", [1]),
            ("no match", {0: b"a", 1: b"b"}, b"c d e", [0, 1, 2]),
            ("old entries", {0: None, 1: b"a"}, b"a b", [0, 1]),
            ("no marks", {0: b'{"a":1}', 1: b"b"}, b'b {"a"\t:1}', [1, 0]),
        ):
            self.assertEqual(numbers(stored, bodies.split(b" ")), expected, name)

    def test_an_ambiguous_list_is_refused(self) -> None:
        self.assertEqual(crc32(b"plumless"), crc32(b"buckeroo"))
        for stored, bodies in (
            ({0: b"a", 1: b"b"}, b"a c"),
            ({0: b"plumless", 1: b"buckeroo", 2: b"a"}, b"a buckeroo plumless"),
        ):
            self.assertRaisesRegex(quorate.UsageError, "in a step", numbers, stored, bodies.split())


class FamilyTest(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.children = f"{self.name}:children"

    def reject_child(self) -> None:
        self.q.nack(*self.q.fetch(self.children), dead=True)

    def test_cancel_includes_open_and_dead_children(self) -> None:
        parent = self.q.submit(self.name, "")
        worker = self.q.worker(self.name)(lambda job: job.join(job.spawn_many("a", self.children, [1, 2])))
        worker.run_until_empty()
        self.reject_child()
        self.assertTrue(parent.cancel())
        self.assertEqual([self.stored_messages(it) for it in (self.children, f"{self.children}.dlq")], [0, 0])

    def test_redrive_skips_a_child_whose_failure_a_replay_has_caught(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            child = job.spawn("ship", self.children, "")
            job.wait_for("go")
            with contextlib.suppress(quorate.StepFailedError):
                child.result()

        parent = self.q.submit(self.name, "")
        worker.run_until_empty()
        self.reject_child()
        parent.signal("go")
        worker.run_until_empty()
        self.assertEqual(parent.state(), "done")
        self.assertEqual([it.no_redrive for it in self.q.jobs(self.children, state="dead")], ["caught"])
