"""Runs a handler for each job of a topic. The blocking `Worker` wraps the same code."""

import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import Any

from .._arguments import Duration, Name, positive_seconds, seconds, shown, word
from .._core import Core
from .._errors import UsageError
from .._jobs.format import to_json
from .._messages import Source, is_drained
from .._protocol.ports import clock
from .._schedules import Plan, Ticker, make_rule
from .job import Job
from .run import ASK_EMPTY_AFTER, Run
from .settings import Handler, WorkerSettings, check_concurrency
from .steps.cache import EntryCache
from .stop_signals import stopping_on_signals
from .supply import Supply


class WorkerRun(Run):
    _feed: Supply

    def __init__(
        self,
        settings: WorkerSettings,
        plans: Iterable[Plan],
        is_stop_requested: Callable[[], bool],
        *,
        until_empty: bool,
    ) -> None:
        super().__init__(settings, settings.concurrency, is_stop_requested, until_empty=until_empty)
        self._settings = settings
        self._tickers = [Ticker(self._transport, plan, self._timeout, self._transport) for plan in plans]
        with self.runtime.mutex:
            self._feed = Supply(settings.core.keeper, settings, self.event.set)
        self._add_worker(settings, self._feed, EntryCache(), None)

    def _start_helpers(self) -> None:
        for ticker in self._tickers:
            self._spawn(ticker.run, "quorate-schedule", ticker)
        if self._until_empty:
            self._spawn(self._stop_when_empty, "quorate-until-empty", self)
        elif task := self._settings.handler.task:
            self._spawn(task.on_start, "quorate-set-up", self)

    async def _stop_when_empty(self) -> None:
        pause = self.runtime.event()
        while not self._feed.is_stopping:
            if self._feed.is_idle and await is_drained(self._transport, self._settings.source, self._timeout):
                self.stop(self._grace)
            await pause.wait(clock() + ASK_EMPTY_AFTER)


class AsyncWorker:
    """Runs a handler for each job of a topic. `AsyncClient.worker` creates it."""

    def __init__(
        self,
        core: Core,
        timeout: float,
        handler: Callable[[Job], Awaitable[object]],
        topic: Name,
        *,
        group: Name | None,
        concurrency: int,
        lease: Duration,
        grace: Duration,
        detached: bool,
        time_limit: Duration | None = None,
        json: bool = False,
        results_in_history: bool = False,
    ) -> None:
        check_concurrency(concurrency)
        lease = positive_seconds("lease", lease)
        limit = math.inf if time_limit is None else positive_seconds("time_limit", time_limit)
        self._settings = WorkerSettings(
            core=core,
            timeout=timeout,
            handler=Handler(
                function=handler, is_json=json, time_limit=limit, results_in_history=results_in_history
            ),
            source=Source(word(topic), None if group is None else word(group), lease, detached),
            concurrency=concurrency,
            lease=lease,
            grace=seconds("grace", grace),
        )
        self._schedules: dict[bytes, Plan] = {}
        self._run: WorkerRun | None = None
        self._is_stop_requested = False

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
        """Publishes a job to the worker's topic at regular times, once in the whole cluster.

        Call it before `run`, with the same arguments in each process. Give either `every`, whose
        times are its multiples since 1970, or `cron`, an expression in the time zone `timezone`.
        The job has `body`, or by default its planned time in the format of ISO 8601. For a
        worker with `json`, either is encoded as JSON.

        - Without `overlap`, one job runs at a time, and at most one more waits.
        - Times that pass while no worker runs give one job together, when the first worker starts.
        - A worker that starts with another rule replaces the rule for all, from the next time on.
          When no worker with that rule is left, the rule of those that run returns.
        - A fixed time that daylight saving time skips runs at the end of the gap, and one that it
          repeats runs once. An expression whose minute or hour begins with `*` follows real time.
        """
        if self._run:
            raise UsageError("add schedules before the worker runs")
        if word(name) in self._schedules:
            raise UsageError(f"the worker already has the schedule {name!r}")
        rule = make_rule(every, cron, timezone)
        is_json = self._settings.handler.is_json
        stored = None if body is None else to_json(body) if is_json else word(body)
        if is_json:
            self._settings.core.values.check("body", body)
        schedule = Plan(self._settings.source.topic, word(name), rule, stored, overlap, is_json)
        self._schedules[schedule.name] = schedule

    async def run(self) -> None:
        """Handles jobs until `stop` is called, and outlasts every outage of the cluster.

        In the main thread, SIGTERM and Ctrl-C stop all workers of the process, unless another
        handler is set for the signal. A cancellation returns the running jobs at once, without a
        failure. An error that needs a person, such as `AuthError`, stops the worker and is raised.
        """
        with self._new_run() as run, stopping_on_signals(self.stop):
            await run.until_stopped()

    async def run_until_empty(self) -> None:
        """Handles jobs until the worker's group has none that is ready or leased. It is for tests.

        It runs no schedule. It does not wait for delayed jobs, such as one that has just failed,
        nor for room or the end of a pause. It raises `UnavailableError` after an outage.
        """
        with self._new_run(until_empty=True) as run:
            await run.until_stopped()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Runs the worker in the background during a `with` block, such as a web server's life.

        The end of the block stops it, as `stop` does. It handles no signal. An error that ends the
        worker is logged at once, and is raised at the end of the block.
        """
        with self._new_run() as run:
            async with run.in_background(f"the worker of {shown(self._settings.source.topic)!r}"):
                yield

    @contextlib.contextmanager
    def _new_run(self, *, until_empty: bool = False) -> Iterator[WorkerRun]:
        if self._run:
            raise UsageError("the worker is already running; stop it first")
        plans = () if until_empty else self._schedules.values()
        self._run = WorkerRun(self._settings, plans, lambda: self._is_stop_requested, until_empty=until_empty)
        try:
            yield self._run
        finally:
            self._run, self._is_stop_requested = None, False

    def stop(self) -> None:
        """Makes `run` return, also if it has not begun yet. Safe in any thread or signal handler.

        Jobs that have not begun go back to the topic, without a failure. So do those that are still
        running after the worker's `grace`.
        """
        self._is_stop_requested = True
        if run := self._run:
            run.runtime.call_soon(run.event.set)
