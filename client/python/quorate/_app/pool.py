"""The threads or tasks of a run. Each runs one job after the other, within its time limit.

Invariant: whoever takes a delivery out of `deliveries` ends it.
"""

import asyncio
import functools
import logging
import math
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any

from .._protocol.ports import clock
from .._worker.context import WorkerContext
from .._worker.delivery import Delivery
from .._worker.errors import STOPPED, TIME_LIMIT_IS_OVER, outcome_for, taken_away
from .._worker.isolation import in_context, traces_on
from .._worker.lease import JobLease
from .._worker.rules.outcome import Outcome
from .._worker.slots import Slots

# With more handlers that still run after they were given up, a run replaces no further one.
OVERRUNS_MAX = 32

log = logging.getLogger("quorate")


class Pool:
    def __init__(
        self, slots: Slots, is_ending: Callable[[], bool], fail: Callable[[BaseException], None]
    ) -> None:
        self.contexts: list[WorkerContext] = []
        self.deliveries: dict[object, Delivery] = {}
        """The running delivery of each thread."""
        self.overruns: set[JobLease] = set()
        """The jobs whose handlers still run after they were given up."""
        self._slots = slots
        self._concurrency = slots.concurrency
        self._runtime = slots.runtime
        self._is_ending = is_ending
        self._fail = fail
        self._threads: set[object] = set()
        self._cancels: dict[object, Callable[[], object]] = {}

    def spawn(self, work: Callable[[], Coroutine[Any, Any, None]], name: str, key: object) -> None:
        async def guarded() -> None:
            try:
                if key not in self._cancels:
                    await self._runtime.pause()  # The loop starts its tasks eagerly.
                await work()
            except asyncio.CancelledError, GeneratorExit:
                raise
            except BaseException as error:
                self._fail(error)

        self._cancels.pop(key, None)
        self._cancels[key] = self._runtime.spawn(guarded(), name)

    def cancel_all(self) -> None:
        for cancel in list(self._cancels.values()):
            cancel()

    def fill(self) -> None:
        slots = self._slots
        with self._runtime.mutex:
            count = self._concurrency - max(len(self.overruns) - OVERRUNS_MAX, 0)
            has_lost_last_slot = count <= 0 < slots.concurrency
            if count != slots.concurrency:
                slots.concurrency = count
                slots.review()
            threads = slots.threads
        if has_lost_last_slot:
            log.error("handlers that hang past their time limits have taken all slots; restart this process")
        while len(self._threads) < threads:
            self._threads.add(thread := object())
            self.spawn(functools.partial(self._serve, thread), "quorate-worker", thread)

    async def _serve(self, thread: object) -> None:
        """Runs jobs. A new task takes over if a handler may have kept this task to cancel it."""
        runtime, slots, deliveries = self._runtime, self._slots, self.deliveries
        event, task_id = runtime.event(), runtime.task_id()
        task = None if self.contexts[0].client.is_blocking else asyncio.current_task()
        delivery = deliveries.get(thread)
        while thread in self._threads or delivery:
            if delivery:
                if not deliveries.pop(thread, None):
                    self.forget_overrun(delivery.lease)
                    return
                await delivery.answer()
            with runtime.mutex:
                if self._is_ending():
                    return
                delivery = None
                if lease := slots.take(event):
                    delivery = deliveries[thread] = Delivery(lease, self.contexts[lease.handler], task_id)
            if not delivery:
                await event.wait(math.inf)
                continue
            traces = task and traces_on(task)
            # With the variables of the program, all jobs would share its database session.
            has_suspended = await in_context(Context(), delivery.new_call(), delivery.is_dropped)
            if task and (has_suspended or traces != traces_on(task)) and thread in deliveries:
                self.spawn(functools.partial(self._serve, thread), "quorate-worker", thread)
                return

    # Handlers that do not end

    @functools.cached_property
    def _time_limit_min(self) -> float:
        return min(context.handler.time_limit for context in self.contexts)

    def end_late_jobs(self) -> float:
        """Returns the earliest time at which another job can reach its limit."""
        if self._time_limit_min == math.inf:
            return math.inf
        earliest = clock() + self._time_limit_min
        for thread, delivery in self.deliveries.copy().items():
            with self._runtime.mutex:
                deadline = delivery.deadline
            if clock() < deadline:
                earliest = min(earliest, deadline)
                continue
            limit = self.contexts[delivery.lease.handler].handler.time_limit
            error = TimeoutError(f"the job has reached its time limit of {limit:g} s")
            error.__traceback__ = delivery.traceback_of_handler()
            overruns = f"{len(self.overruns)} earlier handlers are still running past theirs"
            outcome = outcome_for("failed", delivery.lease, error, f"has reached its time limit; {overruns}")
            self._give_up(thread, delivery, TIME_LIMIT_IS_OVER, outcome._replace(logs_traceback=True))
        return earliest

    def return_running_jobs(self) -> None:
        for thread, delivery in self.deliveries.copy().items():
            self._give_up(thread, delivery, STOPPED, taken_away(delivery.lease, STOPPED))

    def give_up_loop(self, lease: JobLease) -> None:
        for thread, delivery in self.deliveries.copy().items():
            if delivery.lease is lease:
                self._give_up(thread, delivery, "its delivery has ended")

    def forget_overrun(self, lease: JobLease) -> None:
        with self._runtime.mutex:
            self.overruns.discard(lease)
        self._slots.on_progress()

    def _give_up(self, thread: object, delivery: Delivery, why: str, outcome: Outcome | None = None) -> None:
        with self._runtime.mutex:
            # The thread may take its delivery out at any time, but needs the mutex to add the next.
            if self.deliveries.get(thread) is not delivery or not self.deliveries.pop(thread, None):
                return
            self._threads.remove(thread)
            if not delivery.has_handler_ended:
                self.overruns.add(delivery.lease)
        try:
            delivery.give_up(why, outcome)
        finally:
            if cancel := self._cancels.pop(thread, None):
                cancel()
            self._slots.on_progress()
