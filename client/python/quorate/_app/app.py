"""The public calls of an app, for blocking code and for asyncio."""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, TypedDict, TypeVar, Unpack, overload

from .._arguments import Duration, Name
from .._async_client import AsyncClient
from .._blocking import Client, entered
from .._io import threads
from .._tasks.job import AsyncTaskJob, TaskJob
from .._tasks.task import Body, Inbox, Result, Task
from .._worker.errors import dies_of_error
from .._worker.job import Job
from .._worker.lease import JobLease
from .._worker.rules.outcome import Outcome
from .._worker.settings import GRACE, AnyTask, Handler, label_of
from .health import Health
from .registry import ScheduleOptions, Selection, naming
from .run import RunSettings
from .runner import Runner

T = TypeVar("T")
_Decorator = Callable[[T], T]


class HandlerOptions(TypedDict, total=False):
    concurrency: int | None
    time_limit: Duration | None
    lock_wait: Duration | None
    lease: Duration
    detached: bool


class TopicOptions(HandlerOptions, total=False):
    group: Name | None
    json: bool
    results_in_history: bool


class _AppBase:
    _client_type: type[Client] | type[AsyncClient]

    def __init__(
        self,
        *,
        time_limit: Duration | None = None,
        lock_wait: Duration | None = None,
        lease: Duration = 30,
        detached: bool = False,
    ) -> None:
        """Takes the defaults for the options of `handler`."""
        self._defaults: dict[str, Any] = {
            "concurrency": None,
            "time_limit": time_limit,
            "lock_wait": lock_wait,
            "lease": lease,
            "detached": detached,
        }
        self._runner = Runner("the app", is_blocking=self._client_type is Client)

    @property
    def tasks(self) -> tuple[AnyTask, ...]:
        """The tasks that have a handler, for example to configure all their topics."""
        return tuple(it.task for it in self._runner.registry.handlers.values() if it.task)

    def why_not_alive(self) -> str | None:
        """Returns None if the app is alive. Unlike `health`, it never waits for the cluster."""
        return self._runner.why_not_alive()

    def schedule(
        self,
        task: Task[Body, Any, Any] | Name,
        name: str,
        body: Body,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        overlap: bool = True,
    ) -> None:
        """Submits a job at regular times, once in the whole cluster, while any app runs this task.

        Give either `every`, whose times are its multiples since 1970, or `cron`, an expression in
        the time zone `timezone`. `job.scheduled_at` has the planned time. In a plain topic, the
        `body` None stands for this time in the format of ISO 8601, and the handler's `json`
        encodes either.

        - Without `overlap`, one job runs at a time, and at most one more waits.
        - Times that pass while no app runs give one job together, when the first app starts.
        - An app that starts with another rule replaces the rule for all, from the next time on.
          When no app with that rule is left, the rule of those that run returns.
        - A fixed time that daylight saving time skips runs at the end of the gap, and one that it
          repeats runs once. An expression whose minute or hour begins with `*` follows real time.
        """
        self._runner.check_may_add(label_of(task))
        self._runner.registry.add_schedule(ScheduleOptions(task, name, body, every, cron, timezone, overlap))

    def stop(self) -> None:
        """Makes `run` return, also if it has not started yet. Safe in any thread or signal handler.

        No further job starts. Jobs that still run after `grace` are requeued, without a failure.
        """
        self._runner.stop()

    def _decorator(self, task: AnyTask | Name, options: dict[str, Any]) -> Any:
        label = label_of(task)

        def decorate(function: Callable[[Any], Any]) -> object:
            self._runner.check_may_add(label)
            with naming(label):
                handler = Handler(task, function, **(self._defaults | options))
            self._runner.registry.add_handler(handler)
            return function

        return decorate

    def _settings(
        self, client: object, concurrency: int, only: Selection, grace: Duration, address: str | None = None
    ) -> RunSettings:
        if not isinstance(client, self._client_type):
            raise TypeError(
                f"this app needs a quorate.{self._client_type.__name__}, not {type(client).__name__}"
            )
        return self._runner.settings(client._binding(), concurrency, only, grace, address)

    async def _until_empty(self, settings: RunSettings, raise_errors: bool) -> None:
        errors: dict[tuple[int, int], BaseException] = {}

        def note_outcome(lease: JobLease, outcome: Outcome) -> None:
            if outcome.error and (outcome.kind == "failed" or dies_of_error(outcome, lease)):
                errors[lease.handler, lease.message.id] = outcome.error
            else:
                errors.pop((lease.handler, lease.message.id), None)

        await self._runner.until_empty(settings, note_outcome)
        if errors and raise_errors:
            raise next(iter(errors.values()))


class App(_AppBase):
    """Runs the handlers of many tasks in one process, in threads, with one limit and one stop.

        app = quorate.App(time_limit=60)

        @app.handler(orders)
        def fulfil(job: quorate.TaskJob[Order]) -> Receipt: ...

        app.run(quorate.Client(), concurrency=5)

    It needs no connection until it runs, so any module can add to it.
    """

    _client_type = Client

    @overload
    def handler(
        self, task: Task[Body, Result, Inbox], **options: Unpack[HandlerOptions]
    ) -> _Decorator[Callable[[TaskJob[Body, Inbox]], Result]]: ...

    @overload
    def handler(self, task: Name, **options: Unpack[TopicOptions]) -> _Decorator[Callable[[Job], object]]: ...

    def handler(self, task: AnyTask | Name, **options: Any) -> Any:
        """Returns a decorator that adds a handler, and leaves the function unchanged.

        `task` may also be the name of a plain topic or of a dead-letter queue. Its handler gets a
        `Job`, and has the options `group`, `json` and `results_in_history`. Each group of a topic
        can have a handler.

        `concurrency` limits this handler within the app's limit. With `lock_wait`, a job that has
        waited so long under one holder, in a `job.lock` without its own `wait`, runs again later,
        from the start and without a failure. See `Client.worker` for the other options:
        `time_limit`, `lease` and `detached`. An absent one has the default of the app.
        """
        return self._decorator(task, options)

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
        threads.run(self._runner.run(self._settings(client, concurrency, only, grace, health_address)))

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
        with entered(self._runner.running(self._settings(client, concurrency, only, grace, health_address))):
            yield

    def run_until_empty(
        self, client: Client, *, concurrency: int = 1, only: Selection = None, raise_errors: bool = True
    ) -> None:
        """Handles jobs until no task has one to run now. It is for tests, and runs no schedule.

        Then it raises the error of a job that has died, or that waits for a retry after an
        unexpected error. A handler's own `Reject` does not count.
        """
        threads.run(self._until_empty(self._settings(client, concurrency, only, GRACE), raise_errors))

    def health(self) -> Health:
        """Says whether the app is alive and ready. It waits up to 0.8 s for the cluster."""
        return threads.run(self._runner.health())


class AsyncApp(_AppBase):
    """Like `App`, for async handlers and an `AsyncClient`."""

    _client_type = AsyncClient

    @overload
    def handler(
        self, task: Task[Body, Result, Inbox], **options: Unpack[HandlerOptions]
    ) -> _Decorator[Callable[[AsyncTaskJob[Body, Inbox]], Awaitable[Result]]]: ...

    @overload
    def handler(
        self, task: Name, **options: Unpack[TopicOptions]
    ) -> _Decorator[Callable[[Job], Awaitable[object]]]: ...

    def handler(self, task: AnyTask | Name, **options: Any) -> Any:
        """See `App.handler`."""
        return self._decorator(task, options)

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
        await self._runner.run(self._settings(client, concurrency, only, grace, health_address))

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
        async with self._runner.running(self._settings(client, concurrency, only, grace, health_address)):
            yield

    async def run_until_empty(
        self, client: AsyncClient, *, concurrency: int = 1, only: Selection = None, raise_errors: bool = True
    ) -> None:
        """See `App.run_until_empty`."""
        await self._until_empty(self._settings(client, concurrency, only, GRACE), raise_errors)

    async def health(self) -> Health:
        """See `App.health`."""
        return await self._runner.health()
