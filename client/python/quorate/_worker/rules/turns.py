"""Decides which task of an app gets a free slot, and which tasks ask for jobs.

A task has at most one FETCH. Without a known backlog it *listens*: it waits long for one job. With
a backlog it fetches only in its turn, and waits only briefly.

The *line* has the tasks with a backlog or with fetched jobs. The task with the fewest running jobs
is first, and among equals the one whose last start is the oldest. Strict rotation would not do,
because a slow task would soon have all slots.

A task is given by its position in the app.
"""

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

# Well before a waiting job is requeued, or the next busy process would keep it as long again.
_WITHDRAW_AFTER = 0.5
# Not 0, or each quick job that takes the last slot would cost a CANCEL and a FETCH.
_WITHDRAW_LIMITED_AFTER = 0.05
# Slots wait no longer for a FETCH, whose shard may be down.
_TURN_EXPIRES_AFTER = 1.0
# QINFO does not show the rates of single tenants.
_UNKNOWN_RATE_INTERVAL = 10.0
_BRIEF_JOB = 0.25
_PACE_PERIOD = 1.0
_ENDS_PER_PACE = 10
_PLACE_IN_LINE = attrgetter("running", "last_start")


def rate_interval_in(info: dict[str, Any]) -> float:
    """Reads the mean time between two deliveries from the reply to QINFO, or 0 without a rate."""
    rates = filter(None, map(info.get, ("rate", "tenant_rate")))
    intervals = [math.ceil(period_ms / count) / 1000 for count, period_ms in rates]
    return float(max([*intervals, _UNKNOWN_RATE_INTERVAL if info.get("tenants_with_rate") else 0]))


class Fetch(NamedTuple):
    task: int
    slots: int
    """The task should have so many fetched jobs, including those that it has already."""
    listens: bool = False
    may_prefetch: bool = False


@dataclass(eq=False, slots=True)
class _Task:
    number: int
    limit: int
    last_start: int
    """Counts the starts in the whole app."""
    started_at: float = 0.0
    running: int = 0
    ready: int = 0
    has_backlog: bool = False
    was_brief: bool = False
    is_in_line: bool = False
    requested_at: float | None = None
    is_listening: bool = False
    has_limit: bool = False
    has_rate: bool = False
    may_look_ahead: bool = False


class Turns:
    def __init__(self, concurrency: int, limits: Sequence[int]) -> None:
        self.concurrency = concurrency
        self.check_at = math.inf
        """When the caller must call `withdrawals`, and then `fetches`."""
        self._tasks = [_Task(number, limit, number) for number, limit in enumerate(limits)]
        self._line: list[_Task] = []
        self._is_sorted = True
        self._silent = set(range(len(limits)))
        """The tasks that are not in the line, and have no FETCH."""
        self._rated: set[_Task] = set()
        """The tasks with a rate that have fetched jobs."""
        self._running = 0
        self._starts = len(limits)
        self._started_at = 0.0
        self._brief_ends: deque[float] = deque(maxlen=_ENDS_PER_PACE * max(concurrency, len(limits)))

    # Events

    def note_limits(self, task: int, has_limit: bool, has_rate: bool, has_tenants: bool) -> None:
        it = self._tasks[task]
        it.has_limit, it.has_rate = has_limit or has_rate, has_rate
        it.may_look_ahead = not (it.has_limit or has_tenants)
        self._update(it)

    def note_ready(self, task: int, count: int) -> None:
        """The task has so many fetched jobs that could start now."""
        it = self._tasks[task]
        it.ready = count
        self._update(it)

    def note_request(self, task: int, now: float) -> None:
        """The caller has sent the FETCH that `fetches` has asked for."""
        it = self._tasks[task]
        it.requested_at, it.is_listening = now, not it.has_backlog
        if it.has_backlog:
            self.check_at = min(self.check_at, now + _TURN_EXPIRES_AFTER)
        self._update(it)

    def note_reply(self, task: int, age: float | None, now: float) -> None:
        """`age` is that of the first job, or None after an empty reply or an error."""
        it = self._tasks[task]
        if age is None:
            it.has_backlog = False
        elif it.requested_at is not None and age >= now - it.requested_at:
            # The job is older than the request, so others may wait behind it.
            it.has_backlog = True
        it.requested_at, it.is_listening = None, False
        self._update(it)

    def note_requeue(self, task: int) -> None:
        """A fetched job has got no slot in time."""
        it = self._tasks[task]
        it.has_backlog, it.was_brief = not it.is_listening, False
        self._update(it)

    def note_start(self, task: int, now: float) -> None:
        it = self._tasks[task]
        it.running += 1
        self._running += 1
        it.last_start = self._starts
        self._starts += 1
        it.started_at = self._started_at = now
        self._is_sorted = False
        if self._running >= self.concurrency or it.running >= it.limit:
            self.check_at = min(self.check_at, now + _WITHDRAW_LIMITED_AFTER)

    def note_end(self, task: int, begun_at: float, now: float) -> None:
        """The caller must call `fetches` before the next start, or a task might never listen."""
        it = self._tasks[task]
        it.running -= 1
        self._running -= 1
        it.was_brief = now - begun_at < _BRIEF_JOB
        if it.was_brief:
            self._brief_ends.append(now)
        self._is_sorted = False

    # Decisions

    def next_task(self) -> int | None:
        """Returns the task that may start a job. Each earlier one keeps a slot for its FETCH."""
        free = self.concurrency - self._running
        if free <= 0:
            return None
        # A later start would come too close to the next job of this rate.
        if self._rated and (rated := [it for it in self._rated if it.running < it.limit]):
            return min(rated, key=_PLACE_IN_LINE).number
        for it in self._sorted_line():
            if it.running >= it.limit:
                continue
            if it.ready:
                return it.number
            free -= 1
            if not free:
                break
        return None

    def fetches(self, now: float) -> list[Fetch]:
        """Returns what to send, in this order. The caller may leave any out, and ask again."""
        fetches = []
        free = self.concurrency - self._running
        if free > 0:
            for number in sorted(self._silent):
                if self._tasks[number].running < self._tasks[number].limit:
                    fetches.append(Fetch(number, 1, listens=True))
        if not any(it.has_backlog and it.requested_at is None for it in self._line):
            return fetches
        line, pace = self._sorted_line(), self._pace(now)
        shares = _shares(line, free)
        # While slots become free often, the next tasks fetch one job, so that no slot waits for it.
        for it in line[: len(shares) + min(pace, self.concurrency)]:
            if it.may_look_ahead and (it.was_brief or not it.running):
                shares.setdefault(it, 1)
        # Prefetched jobs would be requeued if each waited long for its task's next turn.
        may_prefetch = len(line) <= max(pace, 1)
        for it, slots in shares.items():
            if it.has_backlog and it.requested_at is None:
                fetches.append(Fetch(it.number, slots, may_prefetch=may_prefetch))
        return fetches

    def withdrawals(self, now: float) -> list[int]:
        """Returns the tasks whose FETCH the caller must cancel, because they have no slot."""
        self.check_at, withdrawn = math.inf, []
        for it in self._tasks:
            if it.requested_at is None:
                continue
            due_at = self._due_at(it, it.requested_at)
            if now < due_at:
                self.check_at = min(self.check_at, due_at)
                continue
            if it.is_listening:
                withdrawn.append(it.number)
            it.is_listening = it.has_backlog = False
            self._update(it)
        return withdrawn

    def _due_at(self, it: _Task, requested_at: float) -> float:
        if not it.is_listening:
            return requested_at + _TURN_EXPIRES_AFTER if it.has_backlog else math.inf
        patience = _WITHDRAW_LIMITED_AFTER if it.has_limit else _WITHDRAW_AFTER
        if it.running >= it.limit:
            return it.started_at + patience
        return self._started_at + patience if self._running >= self.concurrency else math.inf

    def _pace(self, now: float) -> int:
        """Returns how many slots are likely to become free in the next 100 ms."""
        while self._brief_ends and self._brief_ends[0] < now - _PACE_PERIOD:
            self._brief_ends.popleft()
        return len(self._brief_ends) // _ENDS_PER_PACE

    def _sorted_line(self) -> list[_Task]:
        if not self._is_sorted:
            self._line.sort(key=_PLACE_IN_LINE)
            self._is_sorted = True
        return self._line

    def _update(self, it: _Task) -> None:
        has_work = it.has_backlog or it.ready > 0
        if has_work and not it.is_in_line:
            self._line.append(it)
            self._is_sorted = False
        elif it.is_in_line and not has_work:
            self._line.remove(it)
        it.is_in_line = has_work
        if has_work or it.requested_at is not None:
            self._silent.discard(it.number)
        else:
            self._silent.add(it.number)
        if it.has_rate and it.ready:
            self._rated.add(it)
        else:
            self._rated.discard(it)


def _shares(line: list[_Task], free: int) -> dict[_Task, int]:
    """Gives each free slot to the first task that then has the fewest, and can use another."""
    shares: dict[_Task, int] = {}
    level = 0
    while line and free > 0:
        wanting = []
        # A large step only saves time: it is one that all tasks could take.
        level += max(free // len(line), 1)
        for it in line:
            wanted = it.limit if it.has_backlog else min(it.limit, it.running + it.ready)
            share = min(level, wanted) - it.running
            if share > 0:
                free -= share - shares.get(it, 0)
                shares[it] = share
            if not free:
                break
            if level < wanted:
                wanting.append(it)
        line = wanting
    return shares
