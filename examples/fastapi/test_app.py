"""Tests the service with a real node. Run `pytest`, with quorate-server in PATH."""

import asyncio
import time
from unittest.mock import AsyncMock

import pytest
from fastapi.testclient import TestClient
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import quorate
from app import app, q, reports, worker

pytest_plugins = ["quorate.testing"]


@pytest.fixture
def web(quorate_node):
    """The worker runs only in `with web`."""
    quorate_node.attach(q)
    return TestClient(app)


def submit(web, text):
    return f"/reports/{web.post('/reports', json={'text': text}).json()['id']}"


def test_a_caller_waits_for_the_result(web):
    with web:
        assert web.post("/reports?wait=true", json={"text": "one two"}).json() == {"words": 2}
        refusal = web.post("/reports?wait=true", json={"text": ""})
        assert (refusal.status_code, refusal.json()) == (422, {"reason": "the text is empty"})


def test_a_caller_asks_later(web):
    good, empty = submit(web, "one two three"), submit(web, " ")
    assert web.get(good).json()["state"] == "ready"
    asyncio.run(worker.run_until_empty())
    assert web.get(good).json() == {"state": "done", "progress": {"step": "counting"}, "result": {"words": 3}}
    assert web.get(empty).json() == {"state": "dead", "progress": None, "reason": "the text is empty"}


def test_a_report_can_be_cancelled(web):
    report = submit(web, "one")
    assert web.delete(report).json() == {"cancelled": True}
    assert web.get(report).json()["state"] == "gone"


def test_a_text_may_have_8_mib(web):
    assert web.post("/reports", json={"text": "a" * 8_000_000}).status_code == 200
    assert web.post("/reports", json={"text": "a" * 9_000_000}).status_code == 413


@pytest.mark.parametrize("error", [quorate.UnavailableError, quorate.InDoubtError])
def test_an_outage_is_reported_without_the_addresses_of_nodes(web, monkeypatch, error):
    monkeypatch.setattr(reports, "submit", AsyncMock(side_effect=error("db1:7411")))
    response = web.post("/reports", json={"text": "one"})
    assert (response.status_code, response.json()) == (503, {"detail": "the cluster does not answer"})


def test_the_service_sets_its_rate_and_its_schedule(web):
    with web, quorate.connect() as client:
        assert client.call("QINFO", "reports")["rate"] == [10, 1000]
        until = time.monotonic() + 60
        while not client.schedules("reports"):
            assert time.monotonic() < until


def test_one_trace_spans_the_caller_and_the_job(web):
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    submit(web, "one")
    asyncio.run(worker.run_until_empty())
    spans = {span.name: span for span in exporter.get_finished_spans()}
    assert spans["process reports"].parent.span_id == spans["send reports"].context.span_id
