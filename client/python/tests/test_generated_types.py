"""A value of a random type arrives as Pydantic itself validates it, or is refused.

QUORATE_VALUE_SEEDS=5000 runs more seeds.
"""

import copy
import dataclasses
import importlib.util
import os
from collections.abc import Callable
from datetime import datetime
from typing import Any

from nodes import PATIENCE

from .support import skip
from .test_tasks import TaskTest

SEEDS = range(int(os.environ.get("QUORATE_VALUE_SEEDS", "200")))


def describe(value: Any, set_fields: Callable[[Any], object]) -> object:
    """Is stricter than `==`, for which 1 is True, and an unset field is like a set one.

    The manual lists that a subclass of `str` or `dict` arrives as its base.
    """
    if hasattr(value, "model_fields_set"):
        return type(value), describe(dict(value), set_fields), set_fields(value)
    if dataclasses.is_dataclass(value):
        return type(value), describe(vars(value), set_fields)
    if isinstance(value, dict):
        return {key: describe(item, set_fields) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value), [describe(item, set_fields) for item in value]
    return (datetime, value.isoformat()) if isinstance(value, datetime) else repr(value)


def set_now(model: Any) -> set[str]:
    return set(model.model_fields_set)


def set_with_option(model: Any) -> set[str]:
    """The manual lists that tags, computed defaults and changed defaults arrive as set."""
    changed = {"labels"} if "appended" in getattr(model, "labels", ()) else set()
    return set_now(model) | changed | ({"tag", "id", "day"} & vars(model).keys())


class GeneratedTypeTest(TaskTest):
    def setUp(self) -> None:
        if not importlib.util.find_spec("pydantic"):
            skip("the types of tasks, because Pydantic is not installed")
        super().setUp()

    def test_each_value_arrives_or_is_refused(self) -> None:
        arrived = 0
        for seed in SEEDS:
            with self.subTest(seed=seed):
                arrived += self.arrives(
                    seed, is_risky=seed % 2 == 1, exclude_unset=(None, True, False)[seed % 3]
                )
        self.assertTrue(0.7 < arrived / len(SEEDS) < 1, f"{arrived} of {len(SEEDS)} have arrived")

    def arrives(self, seed: int, *, is_risky: bool, exclude_unset: bool | None) -> bool:
        from pydantic import TypeAdapter

        from .random_types import RandomTypes

        types = RandomTypes(seed, is_risky=is_risky)
        kind, make = types.any()
        value = make()
        before, seen = describe(value, set_now), []
        jobs = self.q.task(self.declare("", kind, kind, exclude_unset=exclude_unset))
        try:
            handle = jobs.submit(value)
        except TypeError as error:
            self.assertTrue(is_risky, error)
            self.assertEqual(describe(value, set_now), before)
            return False
        types.today += 1

        @jobs.worker()
        def worker(job: Any) -> object:
            seen.extend((job.data, job.step("step", lambda: value, returns=kind)))
            return value

        with worker.running():
            seen.append(handle.result(PATIENCE))
        self.assertEqual(describe(value, set_now), before)
        parsed = TypeAdapter(kind).validate_python(copy.deepcopy(value))
        wanted = {None: set_now, True: set_with_option, False: lambda _: None}[exclude_unset]
        found = wanted if exclude_unset is False else set_now
        self.assertEqual([describe(each, found) for each in seen], [describe(parsed, wanted)] * 3)
        return True
