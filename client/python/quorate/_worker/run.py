"""A worker during one call of `run`: its slots for handlers, their time limits, and its stop.

A *slot* is a task or thread that runs one job after the other.

Invariant: whoever takes a delivery out of `_deliveries` ends it.
"""

import asyncio
import contextvars
import functools
import math
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from .._messages import is_drained
from .._protocol.ports import clock
from .._schedules import Plan, Ticker
from .commits import Committer
from .context import WorkerContext
from .delivery import Delivery
from .errors import (
    STOPPED,
    outcome_for,
    taken_away,
)
from .isolation import in_context, traces_on
from .lease import JobLease
from .locks import ShardCheck
from .mistakes import Mistakes
from .rules.outcome import Outcome
from .rules.room import RoomWait
from .settings import WorkerSettings
from .supply import Supply

# With more handlers that still run after they were given up, a worker replaces no further one.
_OVERRUNS_MAX = 32
_ASK_EMPTY_AFTER = 0.02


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
        self._slots: set[object] = set()
        self._deliveries: dict[object, Delivery] = {}
        """The running delivery of each slot."""
        self._overruns: set[JobLease] = set()
        """The jobs whose handlers still run after they were given up."""
        self._tickers = [Ticker(self._transport, plan, timeout) for plan in plans]
        with self.runtime.mutex:
            self.runtime.background_users += 1
            self.runtime.attend()
            self._supply = supply = Supply(core.keeper, settings, self.event.set)
        is_task = settings.handler.task is not None
        mistakes = Mistakes()
        room = RoomWait(0 if until_empty else settings.lease)
        self._context = WorkerContext(
            core=core,
            transport=self._transport,
            timeout=timeout,
            handler=settings.handler,
            supply=supply,
            committer=Committer(core, timeout, room, mistakes, lambda: supply.is_stopping, is_task=is_task),
            mistakes=mistakes,
            shard_check=ShardCheck(self._transport, timeout, is_task=is_task),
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
            self._fill_slots()
            self._start_tickers()
            if self._until_empty:
                self._spawn(self._stop_when_empty, "quorate-until-empty", self)
            elif task := self._settings.handler.task:
                self._spawn(task.on_start, "quorate-set-up", self)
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
            self._fill_slots()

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
        for slot, delivery in self._deliveries.copy().items():
            self._give_up(slot, delivery, STOPPED, taken_away(delivery.lease, STOPPED))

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

    # Slots

    def _fill_slots(self) -> None:
        with self.runtime.mutex:
            count = self._settings.concurrency - max(len(self._overruns) - _OVERRUNS_MAX, 0)
            self._supply.concurrency = count
        while len(self._slots) < count:
            self._slots.add(slot := object())
            self._spawn(functools.partial(self._serve, slot), "quorate-worker", slot)

    async def _serve(self, slot: object) -> None:
        """Runs jobs. A new task takes over if a handler may have kept this task to cancel it."""
        runtime, supply, deliveries = self.runtime, self._supply, self._deliveries
        event, task_id = runtime.event(), runtime.task_id()
        task = None if self._settings.handler.is_blocking else asyncio.current_task()
        delivery = deliveries.get(slot)
        while slot in self._slots or delivery:
            if delivery:
                if not deliveries.pop(slot, None):
                    self._forget_overrun(delivery.lease)
                    return
                await delivery.answer()
            with runtime.mutex:
                if supply.is_stopping or self._is_stop_requested() or self._error:
                    return
                delivery = None
                if lease := supply.take(event):
                    delivery = deliveries[slot] = Delivery(lease, self._context, task_id)
            if not delivery:
                await event.wait(math.inf)
                continue
            traces = task and traces_on(task)
            has_suspended = await in_context(
                self._variables.copy(), delivery.run_handler(), delivery.is_dropped
            )
            if task and (has_suspended or traces != traces_on(task)) and slot in deliveries:
                self._spawn(functools.partial(self._serve, slot), "quorate-worker", slot)
                return

    # Handlers that do not end

    def _end_late_jobs(self) -> float:
        """Returns the earliest time at which another job can reach its limit."""
        limit = self._settings.handler.time_limit
        if limit == math.inf:
            return limit
        earliest = clock() + limit
        for slot, delivery in self._deliveries.copy().items():
            with self.runtime.mutex:
                deadline = delivery.deadline
            if clock() < deadline:
                earliest = min(earliest, deadline)
                continue
            error = TimeoutError(f"the job has reached its time limit of {limit:g} s")
            overruns = f"{len(self._overruns)} earlier handlers still run after theirs"
            outcome = outcome_for("failed", delivery.lease, error, f"has reached its time limit; {overruns}")
            self._give_up(slot, delivery, "its time limit is over", outcome)
        return earliest

    def _give_up_looping_handler(self, lease: JobLease) -> None:
        for slot, delivery in self._deliveries.copy().items():
            if delivery.lease is lease:
                self._give_up(slot, delivery, "its delivery has ended")

    def _give_up(self, slot: object, delivery: Delivery, why: str, outcome: Outcome | None = None) -> None:
        with self.runtime.mutex:
            # The slot may take its delivery out at any time, but needs the mutex to add the next.
            if self._deliveries.get(slot) is not delivery or not self._deliveries.pop(slot, None):
                return
            self._slots.remove(slot)
            if not delivery.has_handler_ended:
                self._overruns.add(delivery.lease)
        try:
            delivery.give_up(why, outcome)
        finally:
            if cancel := self._cancels.pop(slot, None):
                cancel()
            self.event.set()

    def _forget_overrun(self, lease: JobLease) -> None:
        with self.runtime.mutex:
            self._overruns.discard(lease)
        self.event.set()
