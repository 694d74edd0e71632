"""A worker during one call of `run`: its places for handlers, their time limits, and its stop.

A *place* is a task or thread that runs one job after the other.

Invariant: whoever takes a delivery out of `_deliveries` ends it.
"""

import asyncio
import contextvars
import functools
import math
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from typing import Any

from . import _outcomes as outcomes
from ._core import Core
from ._delivery import Delivery
from ._job_commits import Committer
from ._job_context import in_context, traces_on
from ._job_lease import JobLease
from ._job_locks import ShardCheck
from ._job_supply import JobSupply
from ._messages import Source, is_drained
from ._outcomes import Outcome
from ._protocol.ports import clock
from ._room import RoomWait
from ._schedules import Plan, Ticker
from ._worker_context import Handler, WorkerContext

# With more handlers that still run after they were given up, a worker replaces no further one.
_OVERRUNS_MAX = 32
_ASK_EMPTY_AFTER = 0.02


@dataclass(frozen=True, kw_only=True)
class WorkerSettings:
    core: Core
    timeout: float
    handler: Handler
    source: Source
    concurrency: int
    lease: float
    grace: float


class WorkerRun:
    def __init__(
        self,
        settings: WorkerSettings,
        plans: Iterable[Plan],
        is_stop_requested: Callable[[], bool],
        *,
        until_empty: bool,
    ) -> None:
        core, timeout = settings.core, settings.timeout
        self._settings = settings
        self._is_stop_requested = is_stop_requested
        self._until_empty = until_empty
        self._grace = settings.grace
        self._transport = core.transport
        self.runtime = self._transport.runtime
        self.event = self.runtime.event()
        self._error: BaseException | None = None
        self._cancels: dict[object, Callable[[], object]] = {}
        self._variables = contextvars.copy_context()
        self._places: set[object] = set()
        self._deliveries: dict[object, Delivery] = {}
        """By their places."""
        self._overruns: set[JobLease] = set()
        """The jobs whose handlers still run after they were given up."""
        self._tickers = [Ticker(self._transport, plan, timeout) for plan in plans]
        with self.runtime.mutex:
            self.runtime.background_users += 1
            self.runtime.attend()
            self._supply = supply = JobSupply(
                core.keeper,
                settings.source,
                settings.lease,
                settings.concurrency,
                timeout,
                self.event.set,
                needs_strict=core.is_strict,
            )
        room = RoomWait(0 if until_empty else settings.lease)
        self._context = WorkerContext(
            core=core,
            runtime=self.runtime,
            timeout=timeout,
            handler=settings.handler,
            supply=supply,
            committer=Committer(core, timeout, room, lambda: supply.is_stopping),
            shard_check=ShardCheck(self._transport, timeout),
            wake=self.event.set,
            fail=self._fail,
            give_up=self._give_up_looping_handler,
            forget_handler=self._forget_overrun,
        )

    def stop(self, grace: float) -> None:
        with self.runtime.mutex:
            self._grace = grace
            self._supply.stop()
        self.event.set()

    async def until_stopped(self) -> None:
        try:
            # A thread may take a job at once, so the supply must listen for removals before.
            with self.runtime.mutex:
                self._supply.start()
            self._fill_places()
            self._start_tickers()
            if self._until_empty:
                self._spawn(self._stop_when_empty, "quorate-until-empty", self)
            await self._supervise()
            await self._drain()
        finally:
            self._abort()
        await self._transport.settle(clock() + min(self._settings.timeout, 3))
        if error := self._error or self._supply.error:
            raise error

    # The course of a run

    def _start_tickers(self) -> None:
        for ticker in self._tickers:
            self._spawn(ticker.run, "quorate-schedule", ticker)

    async def _stop_when_empty(self) -> None:
        pause, source, timeout = self.runtime.event(), self._settings.source, self._settings.timeout
        while not self._supply.is_stopping:
            if self._supply.is_idle and await is_drained(self._transport, source, timeout):
                self.stop(self._grace)
            await pause.wait(clock() + _ASK_EMPTY_AFTER)

    async def _supervise(self) -> None:
        supply = self._supply
        while not (self._is_stop_requested() or supply.is_stopping or self._error or supply.error):
            await self.event.wait(self._end_late_jobs())
            self._fill_places()

    async def _drain(self) -> None:
        begun_at = clock()
        self._stop_taking_jobs()
        while clock() < (until := begun_at + self._grace):
            with self.runtime.mutex:
                if self._supply.is_drained:
                    return
            await self.event.wait(min(until, self._end_late_jobs()))

    def _stop_taking_jobs(self) -> None:
        with self.runtime.mutex:
            self._supply.stop()
            for ticker in self._tickers:
                ticker.stop()

    def _abort(self) -> None:
        self._stop_taking_jobs()
        try:
            self._return_running_jobs()
        finally:
            with self.runtime.mutex:
                self.runtime.background_users -= 1
                self._supply.abort()
            for cancel in list(self._cancels.values()):
                cancel()

    def _return_running_jobs(self) -> None:
        why = "the worker has stopped"
        for place, delivery in self._deliveries.copy().items():
            self._give_up(place, delivery, why, outcomes.returned(outcomes.loss_error(delivery.lease, why)))

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error
        self.event.set()

    def _spawn(self, work: Callable[[], Coroutine[Any, Any, None]], name: str, key: object) -> None:
        async def guarded() -> None:
            try:
                if key not in self._cancels:
                    await self.runtime.pause()  # The loop starts its tasks eagerly.
                await work()
            except (asyncio.CancelledError, GeneratorExit):
                raise
            except BaseException as error:
                self._fail(error)

        self._cancels.pop(key, None)
        self._cancels[key] = self.runtime.spawn(guarded(), name)

    # Places

    def _fill_places(self) -> None:
        with self.runtime.mutex:
            count = self._settings.concurrency - max(len(self._overruns) - _OVERRUNS_MAX, 0)
            self._supply.concurrency = count
        while len(self._places) < count:
            self._places.add(place := object())
            self._spawn(functools.partial(self._serve, place), "quorate-worker", place)

    async def _serve(self, place: object) -> None:
        """A new task takes over if a handler may have kept this one, to cancel it later."""
        runtime, supply, deliveries = self.runtime, self._supply, self._deliveries
        event, task_id = runtime.event(), runtime.task_id()
        task = None if self._settings.handler.is_blocking else asyncio.current_task()
        delivery = deliveries.get(place)
        while place in self._places or delivery:
            if delivery:
                if not deliveries.pop(place, None):
                    self._forget_overrun(delivery.lease)
                    return
                await delivery.answer()
            with runtime.mutex:
                if supply.is_stopping or self._is_stop_requested() or self._error:
                    return
                delivery = None
                if lease := supply.take(event):
                    delivery = deliveries[place] = Delivery(lease, self._context, task_id)
            if not delivery:
                await event.wait(math.inf)
                continue
            traces = task and traces_on(task)
            has_suspended = await in_context(
                self._variables.copy(), delivery.run_handler(), delivery.is_dropped
            )
            if task and (has_suspended or traces != traces_on(task)) and place in deliveries:
                self._spawn(functools.partial(self._serve, place), "quorate-worker", place)
                return

    # Handlers that do not end

    def _end_late_jobs(self) -> float:
        """Returns the earliest time at which another job can reach its limit."""
        limit = self._settings.handler.time_limit
        if limit == math.inf:
            return limit
        earliest = clock() + limit
        for place, delivery in self._deliveries.copy().items():
            with self.runtime.mutex:
                deadline = delivery.deadline
            if clock() < deadline:
                earliest = min(earliest, deadline)
            else:
                outcome = outcomes.over_time_limit(limit, len(self._overruns))
                self._give_up(place, delivery, "its time limit is over", outcome)
        return earliest

    def _give_up_looping_handler(self, lease: JobLease) -> None:
        for place, delivery in self._deliveries.copy().items():
            if delivery.lease is lease:
                self._give_up(place, delivery, "its delivery has ended")

    def _give_up(self, place: object, delivery: Delivery, why: str, outcome: Outcome | None = None) -> None:
        with self.runtime.mutex:
            # The place may take its delivery out at any time, but needs the mutex to add the next.
            if self._deliveries.get(place) is not delivery or not self._deliveries.pop(place, None):
                return
            self._places.remove(place)
            if not delivery.has_handler_ended:
                self._overruns.add(delivery.lease)
        try:
            delivery.give_up(why, outcome)
        finally:
            if cancel := self._cancels.pop(place, None):
                cancel()
            self.event.set()

    def _forget_overrun(self, lease: JobLease) -> None:
        with self.runtime.mutex:
            self._overruns.discard(lease)
        self.event.set()
