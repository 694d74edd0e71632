"""An app during one call of `run`: the set-up of its topics, its schedules, and its health."""

from collections.abc import Callable, Sequence
from typing import Any

from .._errors import AuthError, Error, lacks_room
from .._io.multiplexer import Multiplexer
from .._messages import is_drained
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._schedules import Ticker
from .._tasks.worker import AsyncTaskWorker
from .._worker.lock_waits import AppLocks
from .._worker.pending import PendingResults
from .._worker.run import ASK_EMPTY_AFTER, OVERRUNS_MAX, Run
from .._worker.steps.cache import EntryCache
from .health import Health
from .slots import SharedSlots

# Kubernetes gives a probe one second.
READY_WITHIN = 0.8
_BLOCKED_FOR_MAX = 10.0
_SETTLE_WITHIN = 3.0
_SET_UP_PAUSE = 1.0


class AppRun(Run):
    _feed: SharedSlots

    def __init__(
        self,
        workers: Sequence[AsyncTaskWorker[Any, Any]],
        concurrency: int,
        is_stop_requested: Callable[[], bool],
        *,
        until_empty: bool,
    ) -> None:
        settings = [worker._inner._settings for worker in workers]
        super().__init__(settings[0], concurrency, is_stop_requested, until_empty=until_empty)
        self._workers = workers
        self._set_up_fault: str | None = "the topics are not set up yet"
        self._has_ended = False
        # Results call listeners of the application, and a slow one must not delay the schedules.
        self._results, self._schedules = Multiplexer(self._transport), Multiplexer(self._transport)
        pending, entry_cache = PendingResults(self._transport, self._results), EntryCache()
        with self.runtime.mutex:
            self._feed = SharedSlots(settings, concurrency, self.event.set)
        self._locks = AppLocks(self._transport, self._timeout, self._feed.turns)
        for its_settings, supply in zip(settings, self._feed.supplies, strict=True):
            self._add_worker(its_settings, supply, entry_cache, pending, self._locks)
        plans = [plan for worker in workers for plan in worker._inner._schedules.values()]
        self._tickers = [Ticker(self._transport, plan, self._timeout, self._schedules) for plan in plans]

    # Health

    def why_not_alive(self) -> str | None:
        """Is safe in any thread."""
        with self.runtime.mutex:
            if error := self._error or self._feed.error:
                return f"the app has failed with {type(error).__name__}"
            if self._has_ended:
                return "the app is not running"
            if len(self._overruns) > OVERRUNS_MAX:
                return f"{len(self._overruns)} handlers are still running past their time limits"
            return self._why_blocked()

    def _why_blocked(self) -> str | None:
        for delivery in self._deliveries.copy().values():
            if clock() > delivery.deadline + _BLOCKED_FOR_MAX:
                return f"the event loop is blocked beyond the time limit of {delivery.lease.label}"
        return None

    async def health(self) -> Health:
        if reason := self.why_not_alive():
            return Health(alive=False, ready=False, reason=reason)
        reason = await self._why_not_ready()
        return Health(alive=True, ready=not reason, reason=reason)

    async def _why_not_ready(self) -> str | None:
        if self._feed.is_stopping or self._is_stop_requested():
            return "the app is stopping"
        if self._set_up_fault:
            return self._set_up_fault
        info = Request([b"QINFO", self._workers[0]._task._retention.topic], Resend.READ)
        try:
            await self._transport.send(info, READY_WITHIN)
        except Error as error:
            if not (isinstance(error, AuthError) and error.code == "NOPERM"):
                return f"the cluster is not responding: {error}"
        return None

    # The course of a run

    def _start_helpers(self) -> None:
        self._spawn(self._results.run, "quorate-results", self._results)
        if self._until_empty:
            self._spawn(self._stop_when_empty, "quorate-until-empty", self)
            return
        self._spawn(self._set_up, "quorate-set-up", self)
        if self._tickers:
            self._spawn(self._run_schedules, "quorate-schedule", self._schedules)

    async def _run_schedules(self) -> None:
        for ticker in self._tickers:
            self._schedules.resume(ticker.run())
        await self._schedules.run()

    async def _set_up(self) -> None:
        """Jobs need not wait for this, because each delivery checks its own topic."""
        pause = self.runtime.event()
        for worker in self._workers:
            has_warned = False
            while not self._feed.is_stopping and (error := await self._try_set_up(worker)):
                self._set_up_fault = (
                    f"the topic of the task {worker._task.topic!r} is not set up yet: {error}"
                )
                if not (has_warned or self._feed.is_stopping):
                    worker._setup().warn(error)
                has_warned = True
                if lacks_room(error):
                    break  # A deploy must go on, because its workers may drain the node.
                await pause.wait(clock() + _SET_UP_PAUSE)
        self._set_up_fault = None

    async def _try_set_up(self, worker: AsyncTaskWorker[Any, Any]) -> Error | None:
        try:
            await worker._setup().ensure(self._timeout)
        except AuthError:
            raise
        except Error as error:
            return error
        return None

    async def _stop_when_empty(self) -> None:
        pause = self.runtime.event()
        while not self._feed.is_stopping:
            if await self._is_empty():
                self.stop(self._grace)
            await pause.wait(clock() + ASK_EMPTY_AFTER)

    async def _is_empty(self) -> bool:
        """A job that runs during the pass may add work to a task that was checked before."""
        with self.runtime.mutex:
            if not self._feed.is_idle:
                return False
            started_jobs = self._feed.started_jobs
        for worker in self._workers:
            if not await is_drained(self._transport, worker._inner._settings.source, self._timeout):
                return False
        with self.runtime.mutex:
            return self._feed.is_idle and self._feed.started_jobs == started_jobs

    async def _drain(self) -> None:
        self._stop_taking_jobs()
        self._locks.stop()
        await super()._drain()
        self._return_running_jobs()
        until = clock() + _SETTLE_WITHIN
        while self._feed.has_pending_results and clock() < until:
            await self.event.wait(until)

    def _abort(self) -> None:
        self._has_ended = True
        try:
            super()._abort()
        finally:
            self._schedules.close()
            self._results.close()
