"""A worker is an app with one handler. The blocking workers wrap the same code."""

from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, TypeVar

from .._arguments import Duration, Name, seconds
from .._tasks.task import Body
from .._worker.lease import JobLease
from .._worker.rules.outcome import Outcome
from .._worker.settings import Binding, Handler, checked_concurrency, label_of
from .registry import ScheduleOptions
from .run import RunSettings
from .runner import Runner

T = TypeVar("T")


class _WorkerBase:
    def __init__(self, client: Binding, handler: Handler, grace: Duration) -> None:
        self._client = client
        self._handler = handler
        self._concurrency = checked_concurrency(handler.concurrency)
        self._grace = seconds("grace", grace)
        self._app = Runner(f"the worker of {label_of(handler.source.topic)}", is_blocking=client.is_blocking)
        self._app.registry.add_handler(handler)

    async def run(self) -> None:
        """Handles jobs until `stop` is called, and outlasts every outage of the cluster.

        In the main thread, SIGTERM and Ctrl-C stop all workers of the process, unless another
        handler is set for the signal. A cancellation returns the running jobs at once, without a
        failure. An error that needs a person, such as `AuthError`, stops the worker and is raised.
        """
        await self._app.run(self._settings())

    def running(self) -> AbstractAsyncContextManager[None]:
        """Runs the worker in the background during a `with` block, such as a web server's life.

        The end of the block stops it, as `stop` does. It handles no signal. An error that ends the
        worker is logged at once, and is raised at the end of the block.
        """
        return self._app.running(self._settings())

    def stop(self) -> None:
        """Makes `run` return, also if it has not begun yet. Safe in any thread or signal handler.

        Jobs that have not begun go back to the topic, without a failure. So do those that are still
        running after the worker's `grace`.
        """
        self._app.stop()

    def _settings(self) -> RunSettings:
        return self._app.settings(self._client, self._concurrency, None, self._grace)

    def _schedule(self, *arguments: Any) -> None:
        options = ScheduleOptions(self._handler.task or self._handler.source.topic, *arguments)
        self._app.check_may_add("a topic")
        options.plan(self._handler, self._client.core.values)  # A mistake shows in this call.
        self._app.registry.add_schedule(options)


class AsyncWorker(_WorkerBase):
    """Runs a handler for each job of a topic. `AsyncClient.worker` creates it."""

    def schedule(
        self,
        name: Name,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        body: Any = None,
        overlap: bool = True,
    ) -> None:
        """Publishes a job to the worker's topic at regular times. See `App.schedule`."""
        self._schedule(name, body, every, cron, timezone, overlap)

    async def run_until_empty(self) -> None:
        """Handles jobs until the worker's group has none that is ready or leased. It is for tests.

        It runs no schedule. It does not wait for delayed jobs, such as one that has just failed,
        nor for room or the end of a pause. It raises `UnavailableError` after an outage.
        """
        await self._app.until_empty(self._settings(), lambda lease, outcome: None)


class AsyncTaskWorker(_WorkerBase, Generic[Body, T]):
    """Runs a handler for each job of a task. A call of this object calls the handler itself."""

    def __call__(self, job: Any) -> T:
        """Calls the handler, for example with a stand-in for its job."""
        value: T = self._handler.function(job)
        return value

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
        """Submits a job at regular times. See `App.schedule`."""
        self._schedule(name, body, every, cron, timezone, overlap)

    async def run_until_empty(self, *, raise_errors: bool = True) -> None:
        """Handles jobs until none is ready or leased. It is for tests.

        Then it raises the first error that has failed a delivery. Errors that choose an outcome,
        such as `Reject` and `Retry`, do not count.
        """
        failures: list[BaseException] = []

        def note_failure(_: JobLease, outcome: Outcome) -> None:
            if outcome.error and outcome.kind == "failed":
                failures.append(outcome.error)

        await self._app.until_empty(self._settings(), note_failure)
        if failures and raise_errors:
            raise failures[0]
