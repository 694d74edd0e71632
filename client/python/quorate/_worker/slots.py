"""Gives the slots of an app to the jobs of its handlers.

`Turns` decides between several handlers. A single handler needs no turns, and so has one long FETCH
for all free slots.

A job that waits long for a lock or a result *lends* its slot to other handlers. It still counts
toward the limit of its own handler, so the number of such jobs is bounded.

All methods but `take_back` need the mutex, and only that one waits.
"""

import math
from collections.abc import Callable, Sequence

from .._errors import Error
from .._io.runtime import Event
from .._protocol.ports import clock
from . import suspects
from .lease import JobLease
from .rules.turns import Turns
from .settings import Binding, Handler
from .supply import Supply


class Slots:
    def __init__(
        self, client: Binding, handlers: Sequence[Handler], concurrency: int, on_progress: Callable[[], None]
    ) -> None:
        """`on_progress` is called when `error`, `is_drained` or `threads` may have changed."""
        self.runtime = client.core.transport.runtime
        self.concurrency = concurrency
        self.on_progress = on_progress
        self.is_stopping = False
        self.started_jobs = 0
        self.waits: set[Callable[[], None]] = set()
        """Each is called when it may have to lend its slot, or to end."""
        self._limits = [min(it.concurrency or concurrency, concurrency) for it in handlers]
        self.turns = Turns(concurrency, self._limits) if len(handlers) > 1 else None
        self.supplies = [Supply(client, it, number, self) for number, it in enumerate(handlers)]
        self._alarm = self.runtime.alarm(self._on_alarm)
        self._idle: dict[Event, None] = {}
        self._lent: dict[JobLease, int] = {}
        """For each job without a slot, the number of its waits that have lent it."""
        self._returning: list[tuple[JobLease, Event]] = []
        """The jobs that have lent their slots, and now wait for one."""
        self._is_fetching = False

    @property
    def threads(self) -> int:
        return min(self.concurrency + len(self._lent) + len(self._returning), sum(self._limits))

    @property
    def error(self) -> Error | None:
        return next((supply.error for supply in self.supplies if supply.error), None)

    @property
    def is_drained(self) -> bool:
        return all(supply.is_drained for supply in self.supplies)

    @property
    def is_idle(self) -> bool:
        return all(supply.is_idle for supply in self.supplies)

    def start(self, worker_name: bytes) -> None:
        suspects.apps.add(self)
        for supply in self.supplies:
            supply.start(worker_name)
        self.review()

    def take(self, event: Event) -> JobLease | None:
        """Returns the next job. If there is none, the event is set when there may be one."""
        lease = None
        if suspects.line:
            pass
        elif turns := self.turns:
            while not lease and (number := turns.next_task()) is not None:
                lease = self.supplies[number].take()
        else:
            lease = self.supplies[0].take()
        if lease:
            self.started_jobs += 1
            self._idle.pop(event, None)
            if self.turns:
                self.wake()
        else:
            self._idle[event] = None
        if self.turns or self.supplies[0].may_need_jobs(self._limits[0]):
            self.fetch()
        return lease

    def stop(self) -> None:
        self.is_stopping = True
        for supply in self.supplies:
            supply.stop()
        while self._idle:
            self._idle.popitem()[0].set()
        self.review()

    def abort(self) -> None:
        for supply in self.supplies:
            supply.abort()
        self.runtime.drop_alarm(self._alarm)
        suspects.forget(self)

    def review(self) -> None:
        """Follows a change of the number of slots, of those that are lent, or of the suspects."""
        if self.turns:
            self.turns.concurrency = 0 if suspects.line else self.concurrency + len(self._lent)
        for look in list(self.waits):
            look()
        self.note_free_slot()
        self.wake()
        self.fetch()

    # Lent slots

    def jobs_in_slots(self) -> set[JobLease]:
        running = {lease for supply in self.supplies for lease in supply.running}
        return running.difference(self._lent, (lease for lease, _ in self._returning))

    def is_in_the_way(self, lease: JobLease) -> bool:
        """True if another job waits for this slot, perhaps with the lock that this job wants."""
        if suspects.line:
            return suspects.line[0].lease is not lease
        return any(other is not lease for other, _ in self._returning)

    def lend(self, lease: JobLease) -> None:
        # A wait in the background can outlast its job.
        if lease in self.supplies[lease.handler].running:
            self._lent[lease] = self._lent.get(lease, 0) + 1
            self.review()
            self.on_progress()

    async def take_back(self, lease: JobLease) -> bool:
        """Waits for a slot, ahead of new jobs. Returns False if the job is over or still waits."""
        turn = lease, (event := self.runtime.event())
        with self.runtime.mutex:
            if lease not in self._lent:
                return False
            self._lent[lease] -= 1
            if self._lent[lease]:
                return False
            del self._lent[lease]
            self._returning.append(turn)
            lease.watchers.append(event)
        try:
            with self.runtime.mutex:
                self.review()
            while not self._try_return(turn):
                await event.wait(math.inf)
        finally:
            with self.runtime.mutex:
                self._try_return(turn, must=True)
        return True

    def _try_return(self, turn: tuple[JobLease, Event], *, must: bool = False) -> bool:
        with self.runtime.mutex:
            if turn not in self._returning:
                return True
            lease, event = turn
            is_next = self._returning[0] is turn and not suspects.line
            if not (must or lease.loss or (is_next and len(self.jobs_in_slots()) < self.concurrency)):
                return False
            self._returning.remove(turn)
            lease.watchers.remove(event)
            self.note_free_slot()
            return True

    # For the supplies

    def end_loan(self, lease: JobLease) -> None:
        if self._lent.pop(lease, 0):
            self.review()

    def note_free_slot(self) -> None:
        if self._returning:
            self._returning[0][1].set()

    def fetch(self) -> None:
        # A request that fails at once comes back here. With many tasks, the stack would overflow.
        if self.is_stopping or self._is_fetching or suspects.line:
            return
        now = clock()
        try:
            self._is_fetching = True
            if self.turns:
                for number, slots, listens, may_prefetch in self.turns.fetches(now):
                    self.supplies[number].fetch(slots, listens, may_prefetch, now)
                self._alarm.set(self.turns.check_at)
            else:
                free = min(self.concurrency, self._limits[0]) - len(self.supplies[0].running)
                self.supplies[0].fetch(free, True, True, now)
        finally:
            self._is_fetching = False

    def wake(self) -> None:
        """With turns, a slot wakes the next one when it has taken its job."""
        if self._idle:
            jobs = self.turns.next_task() is not None if self.turns else self.supplies[0].count_ready(clock())
            for _ in range(min(jobs, len(self._idle))):
                self._idle.popitem()[0].set()

    def _on_alarm(self) -> None:
        for number in self.turns.withdrawals(clock()) if self.turns else ():
            self.supplies[number].withdraw()
        self.wake()
        self.fetch()
