"""Runs a handler for each job of a topic. The blocking `Worker` wraps the same code."""

import contextlib
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any

from .._arguments import Duration, Name, positive_seconds, seconds, shown, word
from .._core import Core
from .._errors import UsageError
from .._jobs.format import to_json
from .._messages import Source
from .._schedules import Plan, make_rule
from .._transaction import strict_probe
from .job import Job
from .run import WorkerRun
from .settings import Handler, WorkerSettings
from .stop_signals import stopping_on_signals

log = logging.getLogger("quorate")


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
        if isinstance(concurrency, bool) or not isinstance(concurrency, int) or concurrency < 1:
            raise UsageError(f"concurrency must be 1 or more, not {concurrency!r}")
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
            raise UsageError(f"the worker has the schedule {name!r} already")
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

        Below feature level 4, a strict worker logs a warning, and takes no job until the upgrade.
        """
        with self._new_run() as run, stopping_on_signals(self.stop):
            await run.until_stopped()

    async def run_until_empty(self) -> None:
        """Handles jobs until the worker's group has none that is ready or leased. It is for tests.

        It runs no schedule. It does not wait for delayed jobs, such as one that has just failed,
        nor for room or the end of a pause. It raises `UnavailableError` after an outage, and with
        `strict`, `RefusedError` below feature level 4.
        """
        if self._settings.core.is_strict:
            await self._settings.core.transport.send(strict_probe(), self._settings.timeout)
        with self._new_run(until_empty=True) as run:
            await run.until_stopped()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Runs the worker in the background during a `with` block, such as a web server's life.

        The end of the block stops it, as `stop` does. It handles no signal. An error that ends the
        worker is logged at once, and is raised at the end of the block.
        """
        errors: list[BaseException | None] = []

        async def work() -> None:
            try:
                await run.until_stopped()
                errors.append(None)
            except BaseException as error:
                if isinstance(error, Exception):
                    log.error("the worker of %r has ended: %s", shown(self._settings.source.topic), error)
                errors.append(error)
            ended.set()

        async def until_ended() -> None:
            while not errors:
                await ended.wait(math.inf)

        with self._new_run() as run:
            ended = run.runtime.event()
            run.runtime.spawn(work(), "quorate-worker")
            try:
                yield
            finally:
                run.stop(self._settings.grace)
                try:
                    await until_ended()
                finally:
                    run.stop(0)
        if errors[0]:
            raise errors[0]

    @contextlib.contextmanager
    def _new_run(self, *, until_empty: bool = False) -> Iterator[WorkerRun]:
        if self._run:
            raise UsageError("the worker runs already")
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
