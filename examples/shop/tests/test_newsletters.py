"""A job that its caller follows over HTTP."""

from unittest import mock

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import quorate
from shop import app, customers, tasks
from shop.setup import set_up


@pytest.fixture(autouse=True)
def two_customers(q):
    q.set_fields(customers.EMAILS, {"1": "one@example.com", "2": "two@example.com"})


def submit(web, text):
    return f"/newsletters/{web.post('/newsletters', json={'text': text}).json()['id']}"


def test_a_caller_waits_for_the_result(q, web):
    with app.running(q):
        assert web.post("/newsletters?wait=true", json={"text": "New tea"}).json() == {"letters": 2}
        refusal = web.post("/newsletters?wait=true", json={"text": ""})
        assert (refusal.status_code, refusal.json()) == (422, {"reason": "the text is empty"})


def test_a_caller_asks_later(q, web):
    good, empty = submit(web, "New tea"), submit(web, " ")
    assert web.get(good).json()["state"] == "ready"
    with mock.patch("shop.services.send_mail") as send_mail:
        app.run_until_empty(q)
    assert sorted(call.args[0] for call in send_mail.mock_calls) == ["one@example.com", "two@example.com"]
    assert web.get(good).json() == {"state": "done", "progress": {"letters": 2}, "result": 2}
    assert web.get(empty).json() == {"state": "dead", "progress": None, "reason": "the text is empty"}


def test_letters_have_a_rate_after_the_set_up(q):
    set_up(q)
    assert q.call("QINFO", tasks.letters.topic)["rate"] == [10, 1000]


def test_a_newsletter_can_be_cancelled(web):
    newsletter = submit(web, "New tea")
    assert web.delete(newsletter).json() == {"cancelled": True}
    assert web.get(newsletter).json()["state"] == "gone"


def test_a_text_may_have_8_mib(web):
    assert web.post("/newsletters", json={"text": "a" * 8_000_000}).status_code == 200
    assert web.post("/newsletters", json={"text": "a" * 9_000_000}).status_code == 413


@pytest.mark.parametrize("error", [quorate.UnavailableError, quorate.InDoubtError])
def test_an_outage_is_reported_without_the_addresses_of_nodes(web, error):
    with mock.patch("shop.web.newsletters.submit", side_effect=error("db1:7411")):
        response = web.post("/newsletters", json={"text": "New tea"})
    assert (response.status_code, response.json()) == (503, {"detail": "the cluster does not answer"})


def test_one_trace_spans_the_caller_and_the_job(q, web):
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    submit(web, "New tea")
    app.run_until_empty(q)
    spans = {span.name: span for span in exporter.get_finished_spans()}
    assert (
        spans["process {shop}newsletters"].parent.span_id == spans["send {shop}newsletters"].context.span_id
    )
