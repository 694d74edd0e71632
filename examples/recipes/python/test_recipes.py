"""Tests the recipes with a real node, and waits for no timer. Run `pytest`."""

from datetime import date
from decimal import Decimal
from unittest import mock

import pytest

import approval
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
        yield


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
