"""The traces of jobs. These tests need the package opentelemetry-sdk."""

from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import quorate
from nodes import poll
from quorate.opentelemetry import instrument

from .test_jobs import JobTest


class TracingTest(JobTest):
    def setUp(self):
        super().setUp()
        self.exporter, provider = InMemorySpanExporter(), TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        for _ in range(2):
            instrument(self.q, tracer_provider=provider)

    def carry(self, name, value):
        self.addCleanup(context.detach, context.attach(baggage.set_baggage(name, value)))

    def test_a_trace_reaches_the_job_and_what_it_publishes(self):
        def handler(job):
            job.transaction.publish("next", 1).publish("next", 2)
            return baggage.get_baggage("user")

        self.carry("user", "ann")
        with self.assertNoLogs("opentelemetry"):
            handle = self.q.submit(self.name, "")
            self.work(handler)
        self.assertEqual(handle.result(), "ann")
        send, *later, process = self.exporter.get_finished_spans()
        self.assertEqual((send.kind, process.kind), (trace.SpanKind.PRODUCER, trace.SpanKind.CONSUMER))
        self.assertEqual(process.parent.span_id, send.context.span_id)
        self.assertEqual([span.parent.span_id for span in later], [process.context.span_id] * 2)
        self.assertEqual(
            {span.attributes["messaging.message.id"] for span in (send, process)}, {str(handle.id)}
        )

    def test_each_step_has_one_span_and_a_wait_is_no_error(self):
        def handler(job):
            job.step("pay", lambda: job.transaction.publish("next", 1) and None)
            job.wait_for("go")

        handle = self.q.submit(self.name, "")
        self.work(handler)
        handle.signal("go")
        self.work(handler)
        _, sent, step, first, second = self.exporter.get_finished_spans()
        self.assertEqual([step.name, first.name], ["step pay", second.name])
        self.assertEqual([sent.parent, step.parent], [step.context, first.context])
        self.assertTrue(first.status.is_ok)

    def test_a_postponed_job_is_no_error(self):
        def handler(job):
            raise quorate.Reject if job.body else quorate.Postpone(3600)

        ids = self.q.publish_many(self.name, ["", "bad"])
        self.work(handler)
        self.assertEqual(
            [span.status.is_ok for span in self.exporter.get_finished_spans()[2:]], [True, False]
        )
        self.assertEqual([self.q.job(self.name, id).state() for id in ids], ["delayed", "dead"])

    def test_a_span_shows_how_the_job_has_ended(self):
        def handler(job):
            if job.body == b"slow":
                poll("the time limit", lambda: job.lost)
            elif job.body == b"fenced":
                job.transaction.call("FENCE", self.name, 1)
            return bytes(9 << 20) if job.body == b"large" else None

        for body, kind in {"slow": "TimeoutError", "fenced": "FencedError", "large": "Reject"}.items():
            self.exporter.clear()
            self.q.submit(self.name, body)
            self.work(handler, time_limit=0.2 if body == "slow" else None)
            _, process = self.exporter.get_finished_spans()
            self.assertEqual((process.status.is_ok, process.attributes["error.type"]), (False, kind))
            self.q.call("PURGE", self.name)

    def test_large_baggage_is_left_out(self):
        for name in "abcd":
            self.carry(name, "x" * 3000)
        self.assertEqual(set(self.q.submit(self.name, "").info().headers), {"traceparent", "quorate-result"})
