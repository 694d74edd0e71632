"""The saga of an order, and the report of its errors."""

from unittest import mock

import pytest
import sentry_sdk

import quorate
from shop import app, tasks


@pytest.fixture
def place(q, web):
    def place(items, **options):
        job = q.task(tasks.orders).job(web.put("/orders/7", json={"items": items}).json()["job"])
        app.run_until_empty(q, **options)
        return job

    return place


@pytest.mark.parametrize(("approved", "end"), [(True, "shipped"), (False, "refunded")])
def test_an_order_waits_for_its_approval(q, web, place, approved, end):
    job = place(["tea", "cup"])
    assert job.info().waits_for == "signal"
    codes = [web.post("/orders/7/approval", json={"approved": approved}).status_code for _ in range(2)]
    app.run_until_empty(q, only=[tasks.orders])
    assert (codes, job.result()) == ([200, 409], end)
    assert ["quorate-identity" in mail.headers for mail in q.jobs(tasks.mails.topic)] == [True]
    assert q.get_hash("{shop}totals") == {"charges": b"1"} | (
        {"shipped_cents": b"1650"} if approved else {"refunds": b"1"}
    )


def test_a_repeated_request_is_the_same_order(q, place):
    job = place(["tea"])
    assert place(["tea"]).id == job.id
    job.signal("approval", True)
    app.run_until_empty(q)
    assert place(["tea"]).result() == "shipped"
    assert q.get_field("{shop}totals", "charges") == b"1"


def test_the_history_says_what_has_happened(q, web, place):
    assert web.get("/orders/7").status_code == 404
    with mock.patch("shop.bank.charge", side_effect=quorate.Reject("the bank is closed")):
        job = place(["tea"], raise_errors=False)
    assert web.get("/orders/7").json()["state"] == "dead"
    job.signal("approval", True)
    job.retry()
    app.run_until_empty(q)
    order = web.get("/orders/7").json()
    events = [(event["outcome"], event["steps"]) for event in order["events"]]
    assert (order["state"], events) == ("done", [("done", ["charge", "ship"]), ("dead", [])])


def test_an_unknown_item_is_refunded(place):
    assert place(["tea", "unicorn"]).result() == "refunded"


def test_an_order_without_an_approval_is_refunded(q, place):
    job = place(["tea"])
    job.time_out("approval")
    app.run_until_empty(q)
    assert job.result() == "refunded"


def test_sentry_gets_one_report_of_a_dead_job_with_its_tags(q, monkeypatch):
    reports = []
    monkeypatch.setitem(
        sentry_sdk.get_client().options, "before_send", lambda event, _: reports.append(event)
    )
    job = q.task(tasks.prices).submit("tea")
    with mock.patch.dict("shop.orders.CENTS", tea="cheap"), pytest.raises(quorate.Reject, match="the result"):
        app.run_until_empty(q)
    assert [report["tags"] for report in reports] == [{"task": tasks.prices.topic, "job": job.id}]
    assert reports[0]["fingerprint"] == ["{{ default }}", tasks.prices.topic]
