"""Schedules: their times, and that each time gives one job."""

import importlib.util
import json
import queue
import time
import unittest
from datetime import datetime
from itertools import pairwise
from zoneinfo import available_timezones

import quorate
from nodes import PATIENCE, poll
from quorate._schedules import make_rule, next_time, time_after_run

from .support import NodeTest, skip


def millis(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * 1000)


class CronTest(unittest.TestCase):
    def setUp(self) -> None:
        if not importlib.util.find_spec("cronsim") or "Europe/Berlin" not in available_timezones():
            skip("the tests of cron expressions, because cronsim or tzdata is not installed")

    def assert_times(self, cron: str, *times: str) -> None:
        rule = make_rule(None, cron, "Europe/Berlin")
        for earlier, later in pairwise(times):
            self.assertEqual(next_time(rule, millis(earlier)), millis(later), f"after {earlier}")

    def test_a_skipped_time_runs_at_the_end_of_the_gap(self) -> None:
        self.assert_times(
            "30 2 * * *", "2026-03-28T02:30+01:00", "2026-03-29T03:00+02:00", "2026-03-30T02:30+02:00"
        )

    def test_a_run_that_other_zone_data_has_planned_is_not_repeated(self) -> None:
        rule = make_rule(None, "0 3 * * *", "Europe/Berlin")
        for due in "02:00", "02:30", "03:00", "04:00":
            due_ms = millis(f"2026-06-01T{due}+02:00")
            self.assertEqual(time_after_run(rule, due_ms, due_ms), millis("2026-06-02T03:00+02:00"), due)

    def test_the_own_runs_of_a_frequent_rule_are_not_skipped(self) -> None:
        rule, due_ms = make_rule(None, "* * * * *", "Europe/Berlin"), millis("2026-06-01T03:00+02:00")
        self.assertEqual(time_after_run(rule, due_ms, due_ms + 5), due_ms + 60_000)

    def test_a_repeated_time_runs_once(self) -> None:
        self.assert_times(
            "30 2 * * *", "2026-10-24T02:30+02:00", "2026-10-25T02:30+02:00", "2026-10-26T02:30+01:00"
        )
        self.assert_times("30 2 * * *", "2026-10-25T02:10+01:00", "2026-10-26T02:30+01:00")

    def test_an_hourly_time_follows_real_time(self) -> None:
        self.assert_times(
            "30 * * * *", "2026-10-25T02:30+02:00", "2026-10-25T02:30+01:00", "2026-10-25T03:30+01:00"
        )

    def test_a_wrong_rule_is_refused_at_once(self) -> None:
        for cron, zone, fault in [("61 * * * *", "UTC", "minute"), ("* * * * *", "Mars", "time zone")]:
            with self.assertRaisesRegex(quorate.UsageError, fault):
                make_rule(None, cron, zone)
        with self.assertRaisesRegex(quorate.UsageError, "five fields"):
            make_rule(None, "0 0 3 * * *", "UTC")
        with self.assertRaisesRegex(quorate.UsageError, "use cron"):
            make_rule(86_400, None, "Europe/Berlin")

    def test_equal_rules_are_stored_alike(self) -> None:
        for cron in ("@daily", " 0  0 * * *\n"):
            self.assertEqual(make_rule(None, cron, "UTC"), {"cron": "0 0 * * *", "timezone": "UTC"})


class SchedulesTest(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.times: queue.Queue[int] = queue.Queue()
        self.key, self.ticks = (f"{self.name}{{{self.name}}}:{kind}:s" for kind in ("schedule", "ticks"))

    def start(self, every: float) -> quorate.Worker:
        worker = self.connect(self.url).worker(self.name)(
            lambda job: self.times.put(millis(job.body.decode()))
        )
        worker.schedule("s", every=every)
        self.start_worker(worker)
        return worker

    def take(self, count: int) -> list[int]:
        return [self.times.get(timeout=PATIENCE) for _ in range(count)]

    def test_several_workers_run_each_time_once_and_not_early(self) -> None:
        for _ in range(3):
            self.start(0.1)
        times = self.take(6)
        self.assertEqual((len(set(times)), {at % 100 for at in times}), (6, {0}))
        self.assertLessEqual(max(times), time.time() * 1000 + 5)

    def test_the_times_of_an_outage_give_one_job(self) -> None:
        self.q.set(self.key, json.dumps({"rule": {"every": 100}, "next": 1000}))
        begun_at = time.time() * 1000
        self.start(0.1)
        missed, following = self.take(2)
        self.assertEqual(missed, 1000)
        self.assertGreater(following, begun_at)

    def test_a_worker_with_a_new_rule_replaces_the_old_one_for_all(self) -> None:
        old = self.start(86_400 * 365)
        poll("the first tick", lambda: self.stored_messages(self.ticks))
        self.start(0.1)
        self.take(3)
        old.stop()
        self.assertEqual(json.loads(self.q.get(self.key) or "")["rule"], {"every": 100})

    def test_a_time_that_passes_under_an_abandoned_rule_still_gives_its_job(self) -> None:
        self.start(4)
        (last,) = self.take(1)
        poll("the next time", lambda: json.loads(self.q.get(self.key))["next"] > last)
        # A worker with another rule has started, and has left before the first time of that rule.
        self.q.set(self.key, json.dumps({"rule": {"every": 10**12}, "next": 2 * 10**12}))
        self.assertEqual(self.take(1), [last + 4000])

    def test_a_new_rule_keeps_the_job_that_the_old_one_owes(self) -> None:
        self.q.set(self.key, json.dumps({"rule": {"every": 100}, "next": 1000}))
        self.start(86_400 * 365)
        self.assertEqual(self.take(1), [1000])

    def test_a_foreign_value_in_the_key_is_named(self) -> None:
        for value in ("text", '{"rule": {"every": 0}, "next": 1}', '{"rule": {"cron": "*"}, "next": 1}'):
            self.q.set(self.key, value)
            worker = self.q.worker(self.name)(print)
            worker.schedule("s", every=1)
            with self.assertRaisesRegex(quorate.UsageError, "delete it"):
                self.start_worker(worker).result(PATIENCE)

    def test_a_body_above_the_limit_of_a_message_is_refused_at_once(self) -> None:
        worker = self.q.worker(self.name)(print)
        with self.assertRaisesRegex(quorate.TooLargeError, "8 MiB"):
            worker.schedule("s", every=1, body=bytes((8 << 20) + 1))
        worker.schedule("s", every=1, body=bytes(8 << 20))

    def test_the_longest_name_runs_and_a_longer_one_is_refused_at_once(self) -> None:
        worker = self.q.worker(self.name)(lambda job: self.times.put(job.id))
        longest = "s" * (1021 - len(self.ticks))
        with self.assertRaisesRegex(quorate.TooLargeError, "by 1 bytes"):
            worker.schedule(longest + "s", every=0.1)
        worker.schedule(longest, every=0.1, overlap=False)
        self.start_worker(worker)
        self.take(1)

    def test_a_time_after_the_year_9999_is_listed(self) -> None:
        self.start(1e12)
        poll("it is stored", lambda: self.q.get(self.key))
        (schedule,) = self.q.schedules(self.name)
        self.assertEqual((schedule.every, schedule.next.year), (1e12, 9999))

    def test_a_missing_tick_is_restored(self) -> None:
        self.start(0.3)
        self.take(1)
        poll("a tick is deleted", lambda: self.q.call("PURGE", self.ticks))
        deleted_at = time.time() * 1000
        poll("a later job", lambda: self.take(1)[0] > deleted_at - 300 and self.stored_messages(self.ticks))
        self.assertGreater(self.take(1)[0], deleted_at)
