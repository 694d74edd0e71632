"""Gives a worker the settings of a task. The blocking `TaskWorker` wraps the same code."""

import dataclasses
import functools
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, TypeVar, cast

from .._arguments import Duration, word
from .._errors import AuthError, Error
from .._jobs.format import RESULT_HEADER
from .._worker.delivery import Delivery
from .._worker.errors import outcome_for
from .._worker.job import Job
from .._worker.lease import JobLease
from .._worker.rules.outcome import Outcome
from .._worker.settings import TaskSettings
from .._worker.worker import AsyncWorker
from .setup import TopicSetup
from .task import Body, Task

T = TypeVar("T")


class AsyncTaskWorker(Generic[Body, T]):
    """Runs a handler for each job of a task. A call of this object calls the handler itself."""

    def __init__(self, task: Task[Body, Any, Any], handler: Callable[[Any], T], inner: AsyncWorker) -> None:
        self._task = task
        self._handler = handler
        self._inner = inner
        self._core, self._timeout = inner._settings.core, inner._settings.timeout
        self._on_outcome: Callable[[JobLease, Outcome], None] | None = None
        """Only `run_until_empty` sets it."""
        plain = inner._settings.handler
        self._call_handler, plain.function = plain.function, self._handle
        encode_result = functools.partial(task._result.to_stored, "the result")
        plain.results_in_history = task._retention.has_history
        plain.task = TaskSettings(
            task._retention.keep_ms, encode_result, self._set_up_early, self._note_outcome
        )

    def __call__(self, job: Any) -> T:
        """Calls the handler, for example with a stand-in for its job."""
        return self._handler(job)

    def schedule(
        self,
        name: str,
        body: Body,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        overlap: bool = True,
    ) -> None:
        """Submits a job at regular times, once in the whole cluster. See `Worker.schedule`."""
        text, plans = self._task._body.encode("the body", body), self._inner._schedules
        self._inner.schedule(name, body=text, every=every, cron=cron, timezone=timezone, overlap=overlap)
        headers = {RESULT_HEADER: self._task._retention.keep_ms}
        plans[word(name)] = dataclasses.replace(plans[word(name)], headers=headers)

    async def run(self) -> None:
        """Handles jobs until `stop`, SIGTERM or Ctrl-C. See `Worker.run`."""
        await self._inner.run()

    async def run_until_empty(self, *, raise_errors: bool = True) -> None:
        """Handles jobs until none is ready or leased. It is for tests.

        Then it raises the first error that has failed a delivery. Errors that choose an outcome,
        such as `Reject` and `Retry`, do not count.
        """
        await self._setup().ensure(self._timeout)
        failures: list[BaseException] = []

        def note_failure(_: JobLease, outcome: Outcome) -> None:
            if outcome.error and outcome.kind == "failed":
                failures.append(outcome.error)

        self._on_outcome = note_failure
        try:
            await self._inner.run_until_empty()
        finally:
            self._on_outcome = None
        if failures and raise_errors:
            raise failures[0]

    def running(self) -> AbstractAsyncContextManager[None]:
        """Runs the worker in the background during a `with` block."""
        return self._inner.running()

    def stop(self) -> None:
        """Makes `run` return after a graceful shutdown. Safe in any thread or signal handler."""
        self._inner.stop()

    def _setup(self) -> TopicSetup:
        return self._core.setups.of(self._task._retention)

    def _note_outcome(self, lease: JobLease, outcome: Outcome) -> None:
        if listener := self._on_outcome:
            listener(lease, outcome)

    async def _set_up_early(self) -> None:
        try:
            await self._setup().ensure(self._timeout)
        except AuthError:
            raise
        except Error as error:
            self._setup().warn(error)

    async def _handle(self, job: Job) -> object:
        delivery, lease, setup = cast(Delivery, job._calls), job._lease, self._setup()
        if not setup.is_current(lease.row.get("retention")):
            # If the job ended now, its name would be forgotten too early.
            try:
                with delivery.without_time_limit():
                    await setup.ensure(self._timeout, lease.received_at)
            except Error as error:
                if isinstance(error, AuthError):
                    delivery.fail_worker(error)
                raise delivery.decide(outcome_for("no_room", lease, error)) from None
        return await self._call_handler(job)
