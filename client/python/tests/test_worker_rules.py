"""Runs the test vectors that the workers of all libraries share."""

import json
import math
import unittest
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from quorate._worker.rules.decision import Decision
from quorate._worker.rules.outcome import Kind, Nack, Outcome, nack_for
from quorate._worker.rules.overlap import Overlap
from quorate._worker.rules.prefetch import Limits, Prefetch, fetch_count, limits_in
from quorate._worker.rules.room import RoomWait
from quorate._worker.rules.turns import Turns, rate_interval_in

from . import REPOSITORY

Fields = dict[str, Any]


def converted(fields: Fields) -> Fields:
    """The library has times in seconds, and names as bytes."""
    result = {}
    for name, value in fields.items():
        if name.endswith("_ms"):
            value /= 1000
        elif name in ("group", "tenant"):
            value = value.encode()
        elif name == "names":
            value = [text.encode() for text in value]
        result[name.removesuffix("_ms")] = value
    return result


VECTORS = json.loads((REPOSITORY / "tests/data/worker_rules.json").read_bytes(), object_hook=converted)


def outcome_of(kind: Kind, provisional: bool = False, **given: Any) -> Outcome:
    defaults = {"reason": None, "delay": None, "attempt": 1, "is_dead_letter": False, "random": 0}
    return Outcome(kind, nack=nack_for(kind, **defaults | given), is_provisional=provisional)


def call_rule(rule: object, method: str, arguments: Fields) -> Any:
    return getattr(rule, method)(**arguments)


def call_decision(decision: Decision, method: str, arguments: Fields) -> object:
    if method == "is_open":
        return decision.is_open
    if "kind" in arguments:
        arguments = {"outcome": outcome_of(**arguments)}
    outcome = call_rule(decision, method, arguments)
    return outcome and outcome.kind


def call_overlap(overlap: Overlap, method: str, arguments: Fields) -> object:
    if method == "claim_stored":
        return overlap.claim_stored(*arguments["names"])
    return call_rule(overlap, method, arguments)


def call_prefetch(prefetch: Prefetch, method: str, arguments: Fields) -> object:
    if method in ("note_end", "held_until"):
        arguments.setdefault("tenant", None)
    if not method.startswith("note_"):
        jobs = arguments.get("running", ())
        arguments["running"] = [SimpleNamespace(**{"tenant": None} | job) for job in jobs]
    if limits := arguments.get("limits"):
        arguments["limits"] = Limits(**limits)
    for _ in range(arguments.pop("times", 1)):
        result = call_rule(prefetch, method, arguments)
    return round(result * 1000) if isinstance(result, float) else result


def call_turns(turns: Turns, method: str, arguments: Fields) -> object:
    if method == "check_at":
        return round(turns.check_at * 1000) if turns.check_at < math.inf else None
    if method == "note_limits":
        arguments = {"has_limit": False, "has_rate": False, "has_tenants": False} | arguments
    if method == "note_reply":
        arguments.setdefault("age", None)
    for _ in range(arguments.pop("times", 1)):
        result = call_rule(turns, method, arguments)
    if method == "fetches":
        return [{name: value for name, value in it._asdict().items() if value is not False} for it in result]
    return result


class WorkerRulesTest(unittest.TestCase):
    def check_calls(self, section: str, new: Callable[[Fields], object], call: Callable[..., Any]) -> None:
        for case in VECTORS[section]:
            rule = new(case)
            for step in case["calls"]:
                with self.subTest(case["name"], call=step):
                    arguments = {name: step[name] for name in step.keys() - {"call", "returns"}}
                    result, expected = call(rule, step["call"], arguments), step.get("returns")
                    if step["call"] == "claim" and expected:
                        self.assertIn(expected, result)
                    else:
                        self.assertEqual(result, expected)

    def test_each_section_has_a_test(self) -> None:
        self.assertEqual([name for name in VECTORS if not hasattr(self, f"test_{name}")], ["about"])

    def test_outcome(self) -> None:
        for case in VECTORS["outcome"]:
            with self.subTest(case["name"]):
                given, expected = dict(case["given"]), case["expect"]
                is_last = given.pop("is_last_attempt", False)
                outcome = outcome_of(**given)
                self.assertEqual(outcome.nack, Nack(**expected["nack"]) if "nack" in expected else None)
                self.assertEqual(outcome.needs_ack, expected.get("needs_ack", False))
                self.assertEqual(outcome.is_failure, expected.get("is_failure", False))
                self.assertEqual(outcome.fails_for_good(is_last), expected.get("fails_for_good", False))

    def test_decision(self) -> None:
        self.check_calls("decision", lambda _: Decision(), call_decision)

    def test_overlap(self) -> None:
        self.check_calls("overlap", lambda _: Overlap(), call_overlap)

    def test_prefetch(self) -> None:
        self.check_calls("prefetch", lambda _: Prefetch(), call_prefetch)

    def test_room(self) -> None:
        self.check_calls("room", lambda case: RoomWait(case["lease"]), call_rule)

    def test_turns(self) -> None:
        self.check_calls("turns", lambda case: Turns(case["concurrency"], case["task_limits"]), call_turns)

    def test_rate_interval(self) -> None:
        for case in VECTORS["rate_interval"]:
            self.assertEqual(rate_interval_in(case["info"]), case["expect"], case["name"])

    def test_limits(self) -> None:
        for case in VECTORS["limits"]:
            self.assertEqual(limits_in(case["info"], case["group"]), Limits(**case["expect"]), case["name"])

    def test_fetch_count(self) -> None:
        for case in VECTORS["fetch_count"]:
            count = fetch_count(case["free"], case["ready"], case["ahead"])
            self.assertEqual(count, case["expect"], case["name"])
