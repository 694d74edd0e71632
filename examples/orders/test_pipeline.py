"""Tests the pipeline with a real node. Run `pytest`, with quorate-server in PATH."""

from unittest import mock

import pytest
from fastapi.testclient import TestClient

import quorate
from pipeline import MAILS, ORDERS, orders, prices, q
from web import app

pytest_plugins = ["quorate.testing"]


@pytest.fixture
def web(quorate_node):
    quorate_node.attach(q)
    return TestClient(app)


def place(web, items):
    job = q.job(ORDERS, web.put("/orders/7", json={"items": items}).json()["job"])
    for worker in (orders, prices, orders):
        worker.run_until_empty()
    return job


@pytest.mark.parametrize(("approved", "end"), [(True, "shipped"), (False, "refunded")])
def test_an_order_waits_for_its_approval(web, approved, end):
    job = place(web, ["tea", "cup"])
    assert job.info().waits_for == "signal"
    codes = [web.post("/orders/7/approval", json={"approved": approved}).status_code for _ in range(2)]
    orders.run_until_empty()
    assert (codes, job.result()) == ([200, 409], end)
    assert ["quorate-identity" in mail.headers for mail in q.jobs(MAILS)] == [True]
    assert q.get_hash("{shop}totals") == {"charges": b"1"} | (
        {"shipped_cents": b"1650"} if approved else {"refunds": b"1"}
    )


def test_a_repeated_request_is_the_same_order(web):
    job = place(web, ["tea"])
    assert place(web, ["tea"]).id == job.id
    job.signal("approval", True)
    orders.run_until_empty()
    assert place(web, ["tea"]).result() == "shipped"
    assert q.get_field("{shop}totals", "charges") == b"1"


def test_the_history_says_what_has_happened(web):
    assert web.get("/orders/7").status_code == 404
    with mock.patch("bank.charge", side_effect=quorate.Reject("the bank is closed")):
        job = place(web, ["tea"])
    assert web.get("/orders/7").json()["state"] == "dead"
    job.signal("approval", True)
    job.retry(children=True)
    place(web, ["tea"])
    order = web.get("/orders/7").json()
    events = [(event["outcome"], event["steps"]) for event in order["events"]]
    assert (order["state"], events) == ("done", [("done", ["charge", "ship"]), ("dead", [])])


def test_an_unknown_item_is_refunded(web):
    assert place(web, ["tea", "unicorn"]).result() == "refunded"


def test_an_order_without_an_approval_is_refunded(web):
    job = place(web, ["tea"])
    job.time_out("approval")
    orders.run_until_empty()
    assert job.result() == "refunded"
