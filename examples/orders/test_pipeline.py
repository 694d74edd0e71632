"""Tests the pipeline with a real node. Run `pytest`, with quorate-server in PATH."""

import pytest
from fastapi.testclient import TestClient

from pipeline import ORDERS, orders, prices, q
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
    assert q.get_hash("{shop}order:7") == {"charges": b"1"} | (
        {"shipped_cents": b"1650"} if approved else {"refunds": b"1"}
    )


def test_an_unknown_item_is_refunded(web):
    assert place(web, ["tea", "unicorn"]).result() == "refunded"


def test_an_order_without_an_approval_is_refunded(web):
    job = place(web, ["tea"])
    job.time_out("approval")
    orders.run_until_empty()
    assert job.result() == "refunded"
