"""Feeds the slots of an app from the supplies of its tasks, as `Turns` decides.

All methods need the mutex, and none waits.
"""

from collections.abc import Callable, Sequence

from .._errors import Error
from .._io.runtime import Event
from .._protocol.ports import clock
from .._worker.lease import JobLease
from .._worker.rules.turns import Turns
from .._worker.settings import WorkerSettings
from .supply import TaskSupply


class SharedSlots:
    def __init__(
        self, workers: Sequence[WorkerSettings], concurrency: int, on_progress: Callable[[], None]
    ) -> None:
        self.turns = Turns(concurrency, [worker.concurrency for worker in workers])
        self.supplies = [TaskSupply(worker, number, self) for number, worker in enumerate(workers)]
        self.is_stopping = False
        self.started_jobs = 0
        self._on_progress = on_progress
        self._runtime = workers[0].core.transport.runtime
        self._alarm = self._runtime.alarm(self._on_alarm)
        self._idle: dict[Event, None] = {}
        self._is_fetching = False

    @property
    def concurrency(self) -> int:
        return self.turns.concurrency

    @concurrency.setter
    def concurrency(self, count: int) -> None:
        self.turns.concurrency = count

    @property
    def error(self) -> Error | None:
        return next((supply.error for supply in self.supplies if supply.error), None)

    @property
    def is_drained(self) -> bool:
        return all(supply.is_drained for supply in self.supplies)

    @property
    def is_idle(self) -> bool:
        return all(supply.is_idle for supply in self.supplies)

    @property
    def has_pending_results(self) -> bool:
        return any(supply.has_pending_results for supply in self.supplies)

    def start(self) -> None:
        for supply in self.supplies:
            supply.start()

    def take(self, event: Event) -> JobLease | None:
        """Returns the next job. If there is none, the event is set when there may be one."""
        lease = None
        while not lease and (task := self.turns.next_task()) is not None:
            lease = self.supplies[task].take_in_turn()
        if lease:
            self.started_jobs += 1
            self._idle.pop(event, None)
            self.wake_slot()
        else:
            self._idle[event] = None
        self.fetch()
        return lease

    def stop(self) -> None:
        self.is_stopping = True
        for supply in self.supplies:
            supply.stop()
        while self._idle:
            self._idle.popitem()[0].set()

    def abort(self) -> None:
        for supply in self.supplies:
            supply.abort()
        self._runtime.drop_alarm(self._alarm)

    # For the supplies

    def fetch(self) -> None:
        # A request that fails at once comes back here. With many tasks, the stack would overflow.
        if self.is_stopping or self._is_fetching:
            return
        now = clock()
        try:
            self._is_fetching = True
            for fetch in self.turns.fetches(now):
                self.supplies[fetch.task].send(fetch, now)
        finally:
            self._is_fetching = False
        self._alarm.set(self.turns.check_at)

    def wake_slot(self) -> None:
        """The slot wakes the next one when it has taken its job."""
        if self._idle and self.turns.next_task() is not None:
            self._idle.popitem()[0].set()

    def note_progress(self) -> None:
        self._on_progress()

    def _on_alarm(self) -> None:
        for task in self.turns.withdrawals(clock()):
            self.supplies[task].withdraw()
        self.wake_slot()
        self.fetch()
