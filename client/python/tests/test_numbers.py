"""A number arrives unchanged, or is refused with a reason."""

import math
import sys
from datetime import timedelta

import quorate
from nodes import PATIENCE

from .support import NodeTest


class NumbersTest(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.start_worker(self.q.worker(self.name, json=True)(lambda job: job.data))

    def test_large_integers_and_floats_are_exact(self) -> None:
        numbers = [1234567890123456789, -(10**30), 0.1 + 0.2, sys.float_info.max, 5e-324]
        self.assertEqual(self.q.submit(self.name, numbers, json=True).result(PATIENCE), numbers)

    def test_no_number_is_or_becomes_infinite(self) -> None:
        for number in (math.nan, math.inf):
            self.assertRaises(ValueError, self.q.submit, self.name, [number], json=True)
        with self.assertRaisesRegex(quorate.JobFailedError, "the number -1e999 is out of range"):
            self.q.submit(self.name, "[-1e999]").result(PATIENCE)

    def test_a_very_long_result_ttl_does_not_become_the_default(self) -> None:
        job = self.q.submit(self.name, 1, result_ttl=timedelta.max)
        job.result(PATIENCE)
        self.assertGreater(self.q.ttl(f"{self.name}{{{self.name}}}:result:{job.id}"), 1e11)
