"""The public calls of an app, for blocking code and for asyncio."""

import asyncio
import concurrent.futures
import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, TypeVar, cast

from .._arguments import Duration, seconds
from .._async_client import AsyncClient
from .._blocking import Client, entered
from .._errors import UsageError
from .._io import threads
from .._tasks.client import GRACE
from .._tasks.job import AsyncTaskJob, TaskJob
from .._tasks.task import Body, Inbox, Result, Task, check_task
from .._tasks.worker import AsyncTaskWorker
from .._worker.errors import dies_of_error
from .._worker.lease import JobLease
from .._worker.rules.outcome import Outcome
from .._worker.settings import check_concurrency
from .._worker.stop_signals import stopping_on_signals
from .health import Health, Probe, serving_probes
from .registry import AnyTask, Registry, Selection
from .run import READY_WITHIN, AppRun

_Function = TypeVar("_Function", bound=Callable[[Any], Any])
_Method = TypeVar("_Method", bound=Callable[..., Any])
_Workers = list[AsyncTaskWorker[Any, Any]]


def _with_defaults_of_app(method: _Method) -> _Method:
    """The method itself cannot tell an absent option from one that has its usual value."""

    @functools.wraps(method)
    def call(self: "_AppBase", *arguments: Any, **options: Any) -> Any:
        return method(self, *arguments, **(self._defaults | options))

    return cast(_Method, call)


class _AppBase:
    _is_blocking: bool

    def __init__(
        self,
        *,
        time_limit: Duration | None = None,
        lock_wait: Duration | None = None,
        lease: Duration = 30,
        detached: bool = False,
    ) -> None:
        """Takes the defaults for the options of `handler`."""
        self._defaults = {
            "time_limit": time_limit,
            "lock_wait": lock_wait,
            "lease": lease,
            "detached": detached,
        }
        self._registry = Registry(is_blocking=self._is_blocking)
        self._run: AppRun | None = None
        self._is_stop_requested = False

    @property
    def tasks(self) -> tuple[AnyTask, ...]:
        """The tasks that have a handler, for example to configure all their topics."""
        return self._registry.tasks

    def schedule(
        self,
        task: Task[Body, Any, Any],
        name: str,
        body: Body,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        overlap: bool = True,
    ) -> None:
        """Submits a job at regular times, once in the whole cluster, while any app runs this task.

        `job.scheduled_at` has the planned time. See `Worker.schedule` for the options.
        """
        self._check_may_add(task)
        self._registry.add_schedule(
            task, name, body=body, every=every, cron=cron, timezone=timezone, overlap=overlap
        )

    def stop(self) -> None:
        """Makes `run` return, also if it has not started yet. Safe in any thread or signal handler.

        No further job starts. Jobs that still run after `grace` are requeued, without a failure.
        """
        self._is_stop_requested = True
        if run := self._run:
            run.runtime.call_soon(run.event.set)

    def _check_may_add(self, task: AnyTask) -> None:
        check_task(task)
        if self._run:
            raise UsageError(f"add the handler and schedules of the task {task.topic!r} before the app runs")

    def _decorator(self, task: AnyTask, **options: Any) -> Callable[[_Function], _Function]:
        check_task(task)

        def decorate(function: _Function) -> _Function:
            self._check_may_add(task)
            self._registry.add_handler(task, function, **options)
            return function

        return decorate

    def _workers(
        self, client: Client | AsyncClient, concurrency: int, only: Selection, grace: Duration
    ) -> _Workers:
        check_concurrency(concurrency)
        return self._registry.workers(client, only, concurrency, seconds("grace", grace))

    @contextlib.contextmanager
    def _new_run(
        self,
        workers: _Workers,
        concurrency: int,
        health_address: str | None,
        *,
        until_empty: bool = False,
        obeys_early_stop: bool = False,
    ) -> Iterator[AppRun]:
        if self._run:
            raise UsageError("the app is already running")
        if not obeys_early_stop:
            # After a `stop` at the end of one test, the next test would run no job.
            self._is_stop_requested = False
        with contextlib.ExitStack() as stack:
            if health_address is not None:
                probes = {"/livez": self._why_not_alive, "/readyz": self._readiness_probe()}
                stack.enter_context(serving_probes(health_address, probes))
            self._run = AppRun(workers, concurrency, lambda: self._is_stop_requested, until_empty=until_empty)
            try:
                yield self._run
            finally:
                self._run, self._is_stop_requested = None, False

    async def _until_stopped(self, workers: _Workers, concurrency: int, health_address: str | None) -> None:
        with (
            stopping_on_signals(self.stop),
            self._new_run(workers, concurrency, health_address, obeys_early_stop=True) as run,
        ):
            await run.until_stopped()

    async def _until_empty(self, workers: _Workers, concurrency: int, raise_errors: bool) -> None:
        errors: dict[tuple[bytes, int], BaseException] = {}

        def note_outcome(lease: JobLease, outcome: Outcome) -> None:
            if outcome.error and (outcome.kind == "failed" or dies_of_error(outcome, lease)):
                errors[lease.job_key] = outcome.error
            else:
                errors.pop(lease.job_key, None)

        for worker in workers:
            worker._on_outcome = note_outcome
            await worker._setup().ensure(worker._timeout)
        with self._new_run(workers, concurrency, None, until_empty=True) as run:
            await run.until_stopped()
        if errors and raise_errors:
            raise next(iter(errors.values()))

    async def _health(self) -> Health:
        run = self._run
        return await run.health() if run else Health(alive=False, ready=False, reason=self._why_not_alive())

    def _why_not_alive(self) -> str | None:
        run = self._run
        return run.why_not_alive() if run else "the app is not running"

    def _readiness_probe(self) -> Probe:
        """Returns a function for the threads of the HTTP server."""
        if self._is_blocking:
            return lambda: threads.run(self._health()).reason
        loop = asyncio.get_running_loop()

        def probe() -> str | None:
            if reason := self._why_not_alive():
                return reason
            try:
                return (
                    asyncio.run_coroutine_threadsafe(self._health(), loop).result(READY_WITHIN + 0.1).reason
                )
            except (concurrent.futures.TimeoutError, concurrent.futures.CancelledError, RuntimeError):
                return "the event loop is not responding"

        return probe


class App(_AppBase):
    """Runs the handlers of many tasks in one process, in threads, with one limit and one stop.

        app = quorate.App(time_limit=60, lock_wait=2)

        @app.handler(orders)
        def fulfil(job: quorate.TaskJob[Order]) -> Receipt: ...

        app.run(quorate.Client(), concurrency=5)

    It needs no connection until it runs, so any module can add to it.
    """

    _is_blocking = True

    @_with_defaults_of_app
    def handler(
        self,
        task: Task[Body, Result, Inbox],
        *,
        concurrency: int | None = None,
        time_limit: Duration | None = None,
        lock_wait: Duration | None = None,
        lease: Duration = 30,
        detached: bool = False,
    ) -> Callable[[Callable[[TaskJob[Body, Inbox]], Result]], Callable[[TaskJob[Body, Inbox]], Result]]:
        """Returns a decorator that adds the task's handler, and leaves the function unchanged.

        `concurrency` limits this task within the app's limit. A job that has waited `lock_wait` in
        a `job.lock` without its own `wait` runs again later, from the start and without a failure.
        See `Client.worker` for the other options. An absent one has the default of the app.
        """
        return self._decorator(
            task,
            concurrency=concurrency,
            time_limit=time_limit,
            lock_wait=lock_wait,
            lease=lease,
            detached=detached,
        )

    def run(
        self,
        client: Client,
        *,
        concurrency: int = 1,
        only: Selection = None,
        grace: Duration = GRACE,
        health_address: str | None = None,
    ) -> None:
        """Handles jobs until `stop`, SIGTERM or Ctrl-C, and outlasts every outage of the cluster.

        At most `concurrency` handlers run, of all tasks together. `only` selects some tasks or
        topics, with their schedules. With a `health_address` such as ":8080", the app serves the
        probes `/livez` and `/readyz` over HTTP.

        An error that needs a person, such as `AuthError`, stops all tasks and is raised.
        """
        workers = self._workers(client, concurrency, only, grace)
        threads.run(self._until_stopped(workers, concurrency, health_address))

    @contextlib.contextmanager
    def running(
        self,
        client: Client,
        *,
        concurrency: int = 1,
        only: Selection = None,
        grace: Duration = GRACE,
        health_address: str | None = None,
    ) -> Iterator[None]:
        """Like `run`, in the background during a `with` block, such as a web server's life.

        It handles no signal. An error that ends the app is logged at once, makes it not alive, and
        is raised at the end of the block.
        """
        workers = self._workers(client, concurrency, only, grace)
        with (
            self._new_run(workers, concurrency, health_address) as run,
            entered(run.in_background("the app")),
        ):
            yield

    def run_until_empty(
        self, client: Client, *, concurrency: int = 1, only: Selection = None, raise_errors: bool = True
    ) -> None:
        """Handles jobs until no task has one to run now. It is for tests, and runs no schedule.

        Then it raises the error of a job that has died, or that waits for a retry after an
        unexpected error. A handler's own `Reject` does not count.
        """
        workers = self._workers(client, concurrency, only, GRACE)
        threads.run(self._until_empty(workers, concurrency, raise_errors))

    def health(self) -> Health:
        """Says whether the app is alive and ready. It waits up to 0.8 s for the cluster."""
        return threads.run(self._health())


class AsyncApp(_AppBase):
    """Like `App`, for async handlers and an `AsyncClient`."""

    _is_blocking = False

    @_with_defaults_of_app
    def handler(
        self,
        task: Task[Body, Result, Inbox],
        *,
        concurrency: int | None = None,
        time_limit: Duration | None = None,
        lock_wait: Duration | None = None,
        lease: Duration = 30,
        detached: bool = False,
    ) -> Callable[
        [Callable[[AsyncTaskJob[Body, Inbox]], Awaitable[Result]]],
        Callable[[AsyncTaskJob[Body, Inbox]], Awaitable[Result]],
    ]:
        """See `App.handler`."""
        return self._decorator(
            task,
            concurrency=concurrency,
            time_limit=time_limit,
            lock_wait=lock_wait,
            lease=lease,
            detached=detached,
        )

    async def run(
        self,
        client: AsyncClient,
        *,
        concurrency: int = 1,
        only: Selection = None,
        grace: Duration = GRACE,
        health_address: str | None = None,
    ) -> None:
        """See `App.run`. A cancellation requeues the running jobs at once, without a failure."""
        await self._until_stopped(
            self._workers(client, concurrency, only, grace), concurrency, health_address
        )

    @contextlib.asynccontextmanager
    async def running(
        self,
        client: AsyncClient,
        *,
        concurrency: int = 1,
        only: Selection = None,
        grace: Duration = GRACE,
        health_address: str | None = None,
    ) -> AsyncIterator[None]:
        """See `App.running`."""
        workers = self._workers(client, concurrency, only, grace)
        with self._new_run(workers, concurrency, health_address) as run:
            async with run.in_background("the app"):
                yield

    async def run_until_empty(
        self, client: AsyncClient, *, concurrency: int = 1, only: Selection = None, raise_errors: bool = True
    ) -> None:
        """See `App.run_until_empty`."""
        await self._until_empty(self._workers(client, concurrency, only, GRACE), concurrency, raise_errors)

    async def health(self) -> Health:
        """See `App.health`."""
        return await self._health()
