"""How long the jobs of an app wait for a lock, and when they return.

A lock is *busy* from a time-out until a job of the app gets it. Jobs try a busy lock without
waiting, or each would hold a slot for its whole `lock_wait`. They would never get a lock that
always has a line, so now and then one job waits, for as long as others have kept getting the lock.
"""

import math
from dataclasses import dataclass

# Without `lock_wait`, a wait of this length counts toward a warning.
LONG_WAIT = 10.0
_WARNING_INTERVAL = 60.0
_DELAY_MIN = 1.0
_DELAY_MAX = 60.0
# Each job that was returned has come back by then.
_FORGET_AFTER = 120.0
_BUSY_LOCKS_MAX = 4096


@dataclass
class _BusyLock:
    since: float
    next_wait_at: float
    token: int
    """Of the oldest holder, or 0 if none is known."""
    passed_on_for: float = 0.0
    """From `since` to the last time at which the lock had a new holder."""

    def delay(self, now: float) -> float:
        return min(max(now - self.since, _DELAY_MIN), _DELAY_MAX)


class LockWaits:
    def __init__(self) -> None:
        self._busy: dict[bytes, _BusyLock] = {}
        self._long_waits = 0
        self._warned_at = -math.inf

    def begin_wait(self, lock: bytes, lock_wait: float, now: float) -> float:
        """Returns how long a job may wait now."""
        busy = self._busy.get(lock)
        if busy is None:
            return lock_wait
        if now < busy.next_wait_at:
            return 0.0
        if now - busy.next_wait_at > _FORGET_AFTER:
            del self._busy[lock]
            return lock_wait
        wait = max(lock_wait, busy.passed_on_for)
        busy.next_wait_at = now + wait + max(wait, busy.delay(now))
        return wait

    def note_grant(self, lock: bytes) -> None:
        self._busy.pop(lock, None)

    def note_refusal(self, lock: bytes, waited: float, token: int, now: float, random: float) -> float:
        """Returns the delay of the job. `token` is that of the oldest holder, or 0."""
        if lock not in self._busy:
            if len(self._busy) >= _BUSY_LOCKS_MAX:
                self._busy.clear()
            self._busy[lock] = _BusyLock(now, now + max(waited, _DELAY_MIN), token)
        busy = self._busy[lock]
        if token > busy.token:
            if busy.token:
                busy.passed_on_for = now - busy.since
            busy.token = token
        return busy.delay(now) * (1 + random / 4)

    def begin_long_wait(self, slots: int, is_full: bool, now: float) -> bool:
        """Counts a job without `lock_wait` that has waited `LONG_WAIT`. Returns whether to warn.

        Half of the slots suffice, because the holders may have the others.
        """
        self._long_waits += 1
        if not is_full or self._long_waits * 2 < slots or now - self._warned_at < _WARNING_INTERVAL:
            return False
        self._warned_at = now
        return True

    def end_long_wait(self) -> None:
        self._long_waits -= 1
