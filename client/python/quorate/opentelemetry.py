"""Traces with OpenTelemetry: one trace spans the caller and the job.

    from quorate.opentelemetry import instrument

    instrument(q)

The global propagator writes the context into the headers of each message.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

try:
    from opentelemetry import context, propagate, trace
except ImportError as error:
    raise ModuleNotFoundError(
        "quorate.opentelemetry needs OpenTelemetry: pip install opentelemetry-api",
        name=error.name,
    ) from error

from ._arguments import shown
from ._async_client import AsyncClient
from ._blocking import Client, inner_of
from ._hooks import Hook, Publication
from ._jobs.reasons import message_of
from ._version import __version__
from ._worker.job import Job, Postpone, Suspended

__all__ = ["instrument"]

# Half of the room for headers. Larger baggage is left out, so that the trace itself goes on.
_BAGGAGE_BYTES_MAX = 4096


def instrument(client: Client | AsyncClient, *, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Records the spans `send TOPIC`, `process TOPIC` and `step NAME`. It can be repeated."""
    if not any(isinstance(hook, _Tracing) for hook in inner_of(client)._core.hooks):
        client.add_hook(_Tracing(trace.get_tracer("quorate", __version__, tracer_provider)))


class _Tracing(Hook):
    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer

    @contextmanager
    def around_publish(self, message: Publication) -> Iterator[None]:
        span = self._start("send", trace.SpanKind.PRODUCER, message)
        try:
            with _current(span):
                headers: dict[str, str] = {}
                propagate.inject(headers)
                if len(headers.get("baggage", "")) > _BAGGAGE_BYTES_MAX:
                    del headers["baggage"]
                message.optional_headers.update(headers)
                yield
        except BaseException as error:
            _end(span, error)
            raise
        span.set_attribute("messaging.message.id", str(message.id))
        _end(span, None)

    @contextmanager
    def around_handle(self, job: Job) -> Iterator[None]:
        headers = {name: shown(value) for name, value in job.headers.items()}
        token = context.attach(propagate.extract(headers, context.Context()))
        try:
            span = self._start("process", trace.SpanKind.CONSUMER, job)
            span.set_attribute("messaging.message.id", str(job.first_id))
            span.set_attribute("messaging.consumer.group.name", shown(job.group or b"default"))
            # The span includes the commit, which can still fail.
            job.on_outcome(lambda error: _end(span, error))
            with _current(span):
                yield
        finally:
            context.detach(token)

    @contextmanager
    def around_step(self, job: Job, name: bytes) -> Iterator[None]:
        span = self._tracer.start_span(f"step {shown(name)}")
        try:
            with _current(span):
                yield
        except BaseException as error:
            _end(span, error)
            raise
        _end(span, None)

    def _start(self, operation: str, kind: trace.SpanKind, message: Publication | Job) -> trace.Span:
        topic = shown(message.topic)
        attributes: dict[str, str | int] = {
            "messaging.system": "quorate",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": topic,
            "messaging.message.body.size": len(message.body),
        }
        return self._tracer.start_span(f"{operation} {topic}", kind=kind, attributes=attributes)


def _current(span: trace.Span) -> AbstractContextManager[object]:
    return trace.use_span(span, record_exception=False, set_status_on_exception=False)


def _end(span: trace.Span, error: BaseException | None) -> None:
    try:
        if error is not None and not isinstance(error, Postpone | Suspended):
            span.set_attribute("error.type", type(error).__name__)
            span.set_status(trace.StatusCode.ERROR, f"{type(error).__name__}: {message_of(error)}")
            span.record_exception(error)
    finally:
        span.end()
