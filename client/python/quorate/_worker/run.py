"""A worker or an app during one call of `run`: its slots, their time limits, and its stop.

A *slot* is a task or thread that runs one job after the other.

Invariant: whoever takes a delivery out of `_deliveries` ends it.
"""

import asyncio
import contextlib
import contextvars
import functools
import logging
import math
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Protocol

from .._errors import Error
from .._io.runtime import Event
from .._messages import Source
from .._protocol.ports import clock
from .._schedules import Ticker
from .commits import Committer
from .context import PendingCommits, WorkerContext
from .delivery import Delivery
from .errors import (
    STOPPED,
    TIME_LIMIT_IS_OVER,
    outcome_for,
    taken_away,
)
from .isolation import in_context, traces_on
from .lease import JobLease
from .lock_waits import AppLocks
from .locks import ShardCheck
from .mistakes import Mistakes
from .pending import PendingResults
from .presence import Presence
from .rules.outcome import Outcome
from .rules.room import RoomWait
from .settings import WorkerSettings
from .steps.cache import EntryCache
from .stop_signals import restore_after_signal
from .supply import Supply

# With more handlers that still run after they were given up, a run replaces no further one.
OVERRUNS_MAX = 32
ASK_EMPTY_AFTER = 0.02
_STALL_CHECK_INTERVAL = 1.0

log = logging.getLogger("quorate")


class Feed(Protocol):
    """Where the slots get their jobs: the `Supply` of a worker, or the `SharedSlots` of an app."""

    concurrency: int
    is_stopping: bool

    @property
    def error(self) -> Error | None: ...

    @property
    def is_drained(self) -> bool: ...

    def start(self) -> None: ...

    def take(self, event: Event) -> JobLease | None: ...

    def stop(self) -> None: ...

    def abort(self) -> None: ...


class Run(ABC):
    _feed: Feed
    _tickers: list[Ticker]

    def __init__(
        self,
        settings: WorkerSettings,
        concurrency: int,
        is_stop_requested: Callable[[], bool],
        *,
        until_empty: bool,
    ) -> None:
        """`settings` gives the client and the grace, which all workers of a run share."""
        self._concurrency = concurrency
        self._timeout = settings.timeout
        self._is_blocking = settings.handler.is_blocking
        self._is_stop_requested = is_stop_requested
        self._until_empty = until_empty
        self._grace = settings.grace
        self._transport = settings.core.transport
        self.runtime = self._transport.runtime
        self.event = self.runtime.event()
        self._error: BaseException | None = None
        self._cancels: dict[object, Callable[[], object]] = {}
        self._variables = contextvars.copy_context()
        self._contexts: dict[bytes, WorkerContext] = {}
        """By topic."""
        self._sources: list[Source] = []
        self._presence: Presence | None = None
        self._time_limit_min = math.inf
        self._slots: set[object] = set()
        self._deliveries: dict[object, Delivery] = {}
        """The running delivery of each slot."""
        self._overruns: set[JobLease] = set()
        """The jobs whose handlers still run after they were given up."""
        with self.runtime.mutex:
            self.runtime.background_users += 1
            self.runtime.attend()

    def _add_worker(
        self,
        settings: WorkerSettings,
        supply: Supply,
        entry_cache: EntryCache,
        pending: PendingResults | None,
        app_locks: AppLocks | None = None,
    ) -> None:
        core, timeout = settings.core, settings.timeout
        is_task = settings.handler.task is not None
        mistakes = Mistakes()
        room = RoomWait(0 if self._until_empty else settings.lease)
        new_committer = functools.partial(
            Committer, core, timeout, room, mistakes, lambda: supply.is_stopping, is_task=is_task
        )
        self._time_limit_min = min(self._time_limit_min, settings.handler.time_limit)
        self._sources.append(settings.source)
        self._contexts[settings.source.topic] = WorkerContext(
            core=core,
            transport=self._transport,
            timeout=timeout,
            handler=settings.handler,
            supply=supply,
            committer=new_committer(waits=self._transport),
            pending=PendingCommits(pending, new_committer(waits=pending)) if pending else None,
            app_locks=app_locks,
            mistakes=mistakes,
            shard_check=ShardCheck(self._transport, timeout, is_task=is_task),
            wake=self.event.set,
            fail=self._fail,
            give_up=self._give_up_looping_handler,
            forget_handler=self._forget_overrun,
            entry_cache=entry_cache,
            keeps_frames=self._until_empty,
        )

    def stop(self, grace: float) -> None:
        with self.runtime.mutex:
            self._grace = grace
            self._stop_feed()
        self.event.set()

    async def until_stopped(self) -> None:
        try:
            # A thread may take a job at once, so the supply must listen for removals before.
            with self.runtime.mutex:
                self._feed.start()
                if not (self._feed.is_stopping or self._is_stop_requested()):
                    self._presence = Presence(self._transport, self._sources, self._concurrency)
            self._fill_slots()
            self._start_helpers()
            await self._supervise()
            await self._drain()
        finally:
            self._abort()
        await self._transport.settle(clock() + min(self._timeout, 3))
        if error := self._error or self._feed.error:
            raise error

    @contextlib.asynccontextmanager
    async def in_background(self, label: str) -> AsyncIterator[None]:
        errors: list[BaseException | None] = []
        ended = self.runtime.event()

        async def work() -> None:
            try:
                await self.until_stopped()
                errors.append(None)
            except BaseException as error:
                if not isinstance(error, asyncio.CancelledError | GeneratorExit):
                    log.error(
                        "%s has ended: %s", label, error if isinstance(error, Exception) else repr(error)
                    )
                errors.append(error)
            ended.set()

        async def until_ended() -> None:
            while not errors:
                await ended.wait(math.inf)

        self.runtime.spawn(work(), "quorate-worker")
        try:
            yield
        finally:
            self.stop(self._grace)
            try:
                await until_ended()
            finally:
                self.stop(0)
        if errors[0]:
            raise errors[0]

    # The course of a run

    @abstractmethod
    def _start_helpers(self) -> None:
        """Spawns what runs beside the slots, such as the schedules."""

    async def _supervise(self) -> None:
        feed = self._feed
        while not (self._is_stop_requested() or feed.is_stopping or self._error or feed.error):
            await self.event.wait(self._end_late_jobs())
            self._fill_slots()

    async def _drain(self) -> None:
        """Ends early if all remaining jobs only wait for locks.

        That needs two checks in a row, because the lock of a job that has just ended may be on its
        way to the next.
        """
        begun_at = check_at = clock()
        waiters = 0
        self._stop_taking_jobs()
        while clock() < (until := begun_at + self._grace):
            with self.runtime.mutex:
                if self._feed.is_drained:
                    return
            if clock() >= check_at:
                earlier, waiters = waiters, self._count_if_all_wait(until)
                if waiters > 0 and waiters == earlier:
                    return
                check_at = clock() + _STALL_CHECK_INTERVAL
            restore_after_signal()
            await self.event.wait(min(until, check_at, self._end_late_jobs()))

    def _count_if_all_wait(self, until: float) -> int:
        """Returns the number of jobs if each would wait for a lock until this time, or else 0."""
        with self.runtime.mutex:
            jobs = sum(len(worker.supply.leases()) for worker in self._contexts.values())
            waiters = sum(it.waits_for_lock_until(until) for it in self._deliveries.copy().values())
        return jobs if waiters == jobs else 0

    def _stop_taking_jobs(self) -> None:
        with self.runtime.mutex:
            self._stop_feed()
            for ticker in self._tickers:
                ticker.stop()

    def _stop_feed(self) -> None:
        if self._presence:
            self._presence.stop()
        self._feed.stop()

    def _abort(self) -> None:
        self._stop_taking_jobs()
        try:
            self._return_running_jobs()
        finally:
            with self.runtime.mutex:
                self.runtime.background_users -= 1
                self._feed.abort()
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
            count = self._concurrency - max(len(self._overruns) - OVERRUNS_MAX, 0)
            has_lost_last_slot = count <= 0 < self._feed.concurrency
            self._feed.concurrency = count
        if has_lost_last_slot:
            log.error("handlers that hang past their time limits have taken all slots; restart this process")
        while len(self._slots) < count:
            self._slots.add(slot := object())
            self._spawn(functools.partial(self._serve, slot), "quorate-worker", slot)

    async def _serve(self, slot: object) -> None:
        """Runs jobs. A new task takes over if a handler may have kept this task to cancel it."""
        runtime, feed, deliveries = self.runtime, self._feed, self._deliveries
        event, task_id = runtime.event(), runtime.task_id()
        task = None if self._is_blocking else asyncio.current_task()
        delivery = deliveries.get(slot)
        while slot in self._slots or delivery:
            if delivery:
                if not deliveries.pop(slot, None):
                    self._forget_overrun(delivery.lease)
                    return
                await delivery.answer()
            with runtime.mutex:
                if feed.is_stopping or self._is_stop_requested() or self._error:
                    return
                delivery = None
                if lease := feed.take(event):
                    delivery = deliveries[slot] = Delivery(
                        lease, self._contexts[lease.message.topic], task_id
                    )
            if not delivery:
                await event.wait(math.inf)
                continue
            traces = task and traces_on(task)
            has_suspended = await in_context(self._variables.copy(), delivery.new_call(), delivery.is_dropped)
            if task and (has_suspended or traces != traces_on(task)) and slot in deliveries:
                self._spawn(functools.partial(self._serve, slot), "quorate-worker", slot)
                return

    # Handlers that do not end

    def _end_late_jobs(self) -> float:
        """Returns the earliest time at which another job can reach its limit."""
        if self._time_limit_min == math.inf:
            return math.inf
        earliest = clock() + self._time_limit_min
        for slot, delivery in self._deliveries.copy().items():
            with self.runtime.mutex:
                deadline = delivery.deadline
            if clock() < deadline:
                earliest = min(earliest, deadline)
                continue
            limit = self._contexts[delivery.lease.message.topic].handler.time_limit
            error = TimeoutError(f"the job has reached its time limit of {limit:g} s")
            error.__traceback__ = delivery.traceback_of_handler()
            overruns = f"{len(self._overruns)} earlier handlers are still running past theirs"
            outcome = outcome_for("failed", delivery.lease, error, f"has reached its time limit; {overruns}")
            self._give_up(slot, delivery, TIME_LIMIT_IS_OVER, outcome._replace(logs_traceback=True))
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
