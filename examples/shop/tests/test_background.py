"""The debounced task and the schedules."""

import time
from datetime import UTC, datetime
from unittest import mock

from shop import app, reports, tasks


def test_many_changes_are_indexed_once_with_the_last_value(q, web):
    with mock.patch("shop.services.index_customer") as index:
        for names in ["a", "b", "c"], ["d"]:
            for name in names:
                web.put("/customers/7", json={"email": f"{name}@example.com"})
            app.run_until_empty(q, only=[tasks.customer_changes])
            (waiting,) = q.jobs(tasks.reindexing.topic)
            q.task(tasks.reindexing).job(waiting.id).retry()  # Ends its delay.
            app.run_until_empty(q)
    assert index.mock_calls == [mock.call(7, "c@example.com"), mock.call(7, "d@example.com")]


def test_two_checks_buy_an_item_once(q):
    with mock.patch("shop.services.buy") as buy:
        for _ in range(2):
            q.task(tasks.stock_checks).submit(None)
            app.run_until_empty(q)
    buy.assert_called_once_with("tea", mock.ANY)


def test_a_late_report_is_about_the_day_before_its_scheduled_time():
    job = mock.Mock(scheduled_at=datetime(2026, 3, 1, 3, tzinfo=UTC))
    reports.report(job)
    job.transaction.submit.assert_called_once_with(tasks.mails, "The revenue of 2026-02-28 was 28000 cents.")


def test_the_app_stores_its_schedules_and_becomes_ready(q):
    until = time.monotonic() + 60
    with app.running(q):
        for task in tasks.stock_checks, tasks.reports:
            while not (q.schedules(task.topic) and app.health().ready):
                assert time.monotonic() < until
