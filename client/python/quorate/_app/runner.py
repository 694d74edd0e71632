"""Starts and stops the runs of an app, for blocking code and for asyncio."""

import asyncio
import concurrent.futures
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator

from .._arguments import Duration, seconds
from .._errors import UsageError
from .._io import threads
from .._worker.lease import JobLease
from .._worker.rules.outcome import Outcome
from .._worker.settings import Binding, checked_concurrency
from .health import Health, Probe, serving_probes
from .registry import Registry, Selection
from .run import READY_WITHIN, Run, RunSettings
from .stop_signals import stopping_on_signals


class Runner:
    def __init__(self, noun: str, *, is_blocking: bool) -> None:
        """`noun` names it in errors, as in "the app"."""
        self._noun = noun
        self.registry = Registry(is_blocking=is_blocking)
        self._run: Run | None = None
        self._is_stop_requested = False

    def check_may_add(self, what: str) -> None:
        if self._run:
            raise UsageError(f"add the handler and schedules of {what} before {self._noun} runs")

    def settings(
        self, client: Binding, concurrency: int, only: Selection, grace: Duration, address: str | None = None
    ) -> RunSettings:
        limits = checked_concurrency(concurrency), seconds("grace", grace)
        return RunSettings(client, *self.registry.select(only, client.core.values), *limits, address)

    def stop(self) -> None:
        self._is_stop_requested = True
        if run := self._run:
            run.runtime.call_soon(run.event.set)

    async def run(self, settings: RunSettings) -> None:
        with stopping_on_signals(self.stop), self._new_run(settings, obeys_early_stop=True) as run:
            await run.until_stopped()

    @contextlib.asynccontextmanager
    async def running(self, settings: RunSettings) -> AsyncIterator[None]:
        with self._new_run(settings) as run:
            async with run.in_background(self._noun):
                yield

    async def until_empty(
        self, settings: RunSettings, on_outcome: Callable[[JobLease, Outcome], None]
    ) -> None:
        client = settings.client
        for task in filter(None, (handler.task for handler in settings.handlers)):
            await client.core.setups.of(task._retention).ensure(client.timeout)
        with self._new_run(settings._replace(on_outcome=on_outcome)) as run:
            await run.until_stopped()

    async def health(self) -> Health:
        run = self._run
        return await run.health() if run else Health(alive=False, ready=False, reason=self.why_not_alive())

    @contextlib.contextmanager
    def _new_run(self, settings: RunSettings, *, obeys_early_stop: bool = False) -> Iterator[Run]:
        if self._run:
            raise UsageError(f"{self._noun} is already running; stop it first")
        if not obeys_early_stop:
            # After a `stop` at the end of one test, the next test would run no job.
            self._is_stop_requested = False
        with contextlib.ExitStack() as stack:
            if settings.health_address is not None:
                probes = {"/livez": self.why_not_alive, "/readyz": self._readiness_probe(settings.client)}
                stack.enter_context(serving_probes(settings.health_address, probes))
            self._run = Run(settings, lambda: self._is_stop_requested)
            try:
                yield self._run
            finally:
                self._run, self._is_stop_requested = None, False

    def why_not_alive(self) -> str | None:
        run = self._run
        return run.why_not_alive() if run else "the app is not running"

    def _readiness_probe(self, client: Binding) -> Probe:
        """Returns a function for the threads of the HTTP server."""
        if client.is_blocking:
            return lambda: threads.run(self.health()).reason
        loop = asyncio.get_running_loop()

        def probe() -> str | None:
            if reason := self.why_not_alive():
                return reason
            try:
                return asyncio.run_coroutine_threadsafe(self.health(), loop).result(READY_WITHIN + 0.1).reason
            except concurrent.futures.TimeoutError, concurrent.futures.CancelledError, RuntimeError:
                return "the event loop is not responding"

        return probe
