"""Orders and schedules pass from one language to another."""

import json
from datetime import datetime, timedelta, timezone
from http import HTTPStatus
from typing import Any

from nodes import poll

from .stage import Stage

_PERIOD_MS = 200
_KATHMANDU = timezone(timedelta(hours=5, minutes=45))


class Languages(Stage):
    def share_an_order(self, first: str, second: str, third: str) -> None:
        self.open_shop(size=1)
        self.bank.incidents["charge"] = lambda: HTTPStatus.BAD_GATEWAY
        kills = self.start_worker(second, "orders"), self.start_worker(third, "payments")
        self.start_worker(first, "fees")
        self.assertIs(self.ask(first, "submit"), False)
        self.until_waiting()
        self.assertIs(self.ask(first, "approve"), True)
        self.remove_dead_payment()

        # Other languages go on with the stored entries, and must derive the same keys.
        for kill in kills:
            kill()
        self.start_worker(third, "orders")
        self.start_worker(second, "payments")
        self.assertIs(self.ask(first, "retry"), True)
        self.until_done("orders")
        self.until_done("fees")
        self.assert_paid_once(charge=2, fee=2)

        order = self.cluster.call("QFIND", "{shop}orders", "order:7")
        self.assertEqual(self.cluster.call("EXISTS", f"{{shop}}orders:result:{order}"), 0)
        self.assertIs(self.ask(first, "check"), True)

    def test_python_submits(self) -> None:
        self.share_an_order("python", "typescript", "go")

    def test_typescript_submits(self) -> None:
        self.share_an_order("typescript", "go", "python")

    def test_go_submits(self) -> None:
        self.share_an_order("go", "python", "typescript")

    def test_rust_submits_and_hands_over_to_python(self) -> None:
        self.share_an_order("rust", "rust", "python")

    def test_rust_hands_over_to_typescript(self) -> None:
        self.share_an_order("go", "rust", "typescript")

    def test_rust_hands_over_to_go(self) -> None:
        self.share_an_order("rust", "rust", "go")

    def test_rust_takes_over_from_python(self) -> None:
        self.share_an_order("typescript", "python", "rust")

    def test_rust_takes_over_from_typescript(self) -> None:
        self.share_an_order("python", "typescript", "rust")

    def test_rust_takes_over_from_go(self) -> None:
        self.share_an_order("go", "go", "rust")


class Schedules(Stage):
    def stored(self, name: str) -> dict[str, Any]:
        return json.loads(self.cluster.call("GET", f"{{shop}}reports:schedule:{name}") or "{}")

    def reports(self, name: str) -> int:
        return int(self.cluster.call("GET", f"{{shop}}reported:{name}") or 0)

    def until_reports(self, name: str, count: int) -> None:
        poll(f"{count} jobs of the schedule {name}", lambda: self.reports(name) >= count)

    def test_rust_takes_turns_with_each_language(self) -> None:
        self.open_shop(size=1)
        kill = self.start_worker("rust", "reports")
        rare = poll("the schedule with cron", lambda: self.stored("rare"))
        self.assertEqual(rare["rule"], {"cron": "30 3 29 FEB *", "timezone": "Asia/Kathmandu"})
        due = datetime.fromtimestamp(rare["next"] / 1000, _KATHMANDU)
        self.assertEqual(due, datetime(due.year, 2, 29, 3, 30, tzinfo=_KATHMANDU))
        self.until_reports("often", 1)

        for turn, language in enumerate(["python", "rust", "typescript", "rust", "go", "rust"], 1):
            kill()
            # This stands for years without a worker. The next one owes a single job for them.
            missed_ms = int(due.replace(year=due.year - 12).timestamp()) * 1000
            self.cluster.call("SET", "{shop}reports:schedule:rare", json.dumps(rare | {"next": missed_ms}))
            first_ms = self.stored("often")["next"]
            earlier = len(self.jobs("reports")) + self.reports("often")
            kill = self.start_worker(language, "reports")
            self.until_reports("rare", turn)
            self.until_reports("often", earlier + 3)
            self.assertEqual((self.stored("rare"), self.reports("rare")), (rare, turn), language)
            count = self.reports("often") - earlier
            often = self.stored("often")
            self.assertEqual(
                (often["rule"], often["next"] % _PERIOD_MS), ({"every": _PERIOD_MS}, 0), language
            )
            self.assertLessEqual(
                count, (often["next"] - first_ms) // _PERIOD_MS, f"{language} repeats a time"
            )
