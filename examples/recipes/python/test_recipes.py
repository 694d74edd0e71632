"""Tests the recipes with a real node, and waits for no timer. Run `pytest`."""

import os
import subprocess
import sys
from datetime import date
from decimal import Decimal
from unittest import mock

import pytest

import approval
import imports
import quorate
import saga
import services
import subscription
from approval import q
from quorate.testing import Node


@pytest.fixture(autouse=True, scope="module")
def node():
    with Node() as node:
        node.attach(q)
        yield node


def spy(name):
    return mock.patch.object(services, name, wraps=getattr(services, name))


def test_a_trip_is_booked():
    trip = q.task(saga.trips).submit(saga.Trip(date(2027, 5, 1)))
    saga.app.run_until_empty(q)
    assert trip.result(0) == ["car on 2027-05-01", "hotel on 2027-05-01", "flight on 2027-05-01"]


def test_a_failed_trip_is_compensated_in_reverse_order():
    trip = q.task(saga.trips).submit(saga.Trip(date(2027, 5, 1)))
    with spy("book") as book, spy("cancel") as cancel:
        book.side_effect = ["a car", quorate.Reject("no room is free")]
        saga.app.run_until_empty(q)
    car, hotel = [call.args[-1] for call in book.mock_calls]
    assert (trip.result(0), cancel.mock_calls) == (None, [mock.call(hotel), mock.call(car)])


def test_a_new_price_counts_from_the_next_month_and_a_cancellation_refunds():
    handle = q.task(subscription.subscriptions).submit(subscription.Subscription("ada", Decimal("9.90"), 12))
    with spy("charge") as charge, spy("refund") as refund:
        charge.side_effect = ["first payment", "second payment"]
        handle.send(Decimal("12.50"))
        handle.time_out_receive()
        subscription.app.run_until_empty(q)
        handle.send("cancel")
        subscription.app.run_until_empty(q)
    assert [call.args[1] for call in charge.mock_calls] == [Decimal("9.90"), Decimal("12.50")]
    assert (handle.result(0), refund.mock_calls) == ("cancelled", [mock.call("second payment", mock.ANY)])


def test_a_subscription_ends_after_its_months():
    handle = q.task(subscription.subscriptions).submit(subscription.Subscription("ada", Decimal(5), 1))
    handle.time_out_receive()
    subscription.app.run_until_empty(q)
    assert handle.result(0) == "ended"


def test_a_draft_is_revised_until_it_is_approved():
    article = q.task(approval.articles).submit("tea", name="article:7")
    assert approval.review("article:7", 1, approval.Review(False, "Shorter."))
    assert not approval.review("article:7", 1, approval.Review(True))
    approval.app.run_until_empty(q)
    assert article.info().waits_for == "inbox"
    assert approval.review("article:7", 2, approval.Review(True))
    approval.app.run_until_empty(q)
    assert article.result(0) == "A text about tea. Shorter."


def test_a_draft_without_a_review_is_not_published():
    article = q.task(approval.articles).submit("tea")
    article.time_out_receive()
    with spy("publish") as publish:
        approval.app.run_until_empty(q)
    assert (article.result(0), publish.mock_calls) == (None, [])


def test_an_import_is_marked_as_failed_at_each_death_and_as_done_after_a_retry():
    handle = q.task(imports.imports).submit("rows.csv")
    with spy("load") as load, spy("set_status") as set_status:
        load.side_effect = [quorate.Reject("a bad row"), quorate.Reject("another one"), 3]
        for _ in range(2):
            imports.app.run_until_empty(q, raise_errors=False)
            assert handle.state() == "dead"
            handle.retry()
        imports.app.run_until_empty(q)
    assert [call.args[1] for call in set_status.mock_calls] == ["failed", "failed", "done"]
    assert handle.result(0) == 3


def test_an_import_is_marked_as_failed_after_crashes_and_an_outage_of_the_database(node):
    handle = q.task(imports.imports).submit("huge.csv")
    imports.app.run_until_empty(q, only=[imports.imports])
    crashing = (
        "import imports, os, quorate, services; services.load = lambda *_: os._exit(9); "
        f"imports.app.run_until_empty(quorate.Client({node.url!r}), only=[imports.loads])"
    )
    variables = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    for _ in range(4):  # The job ends at most four processes.
        subprocess.run([sys.executable, "-c", crashing], env=variables, timeout=60)
    assert len(list(q.jobs(imports.loads.topic, state="dead"))) == 1
    with spy("set_status") as set_status:
        set_status.side_effect = [OSError("the database is down"), None]
        imports.app.run_until_empty(q, raise_errors=False)
        handle.retry(children=False)  # Skips the backoff.
        imports.app.run_until_empty(q, raise_errors=False)
    assert (handle.state(), set_status.mock_calls) == ("dead", [mock.call("huge.csv", "failed")] * 2)
