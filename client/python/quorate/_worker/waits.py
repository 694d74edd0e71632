"""Watches a job that waits for a lock or for the result of another job, and lends its slot."""

import contextlib
import math
import random
from collections.abc import Iterator

from .._arguments import shown
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .errors import suspended
from .job import Suspended
from .lease import JobLease
from .rules.outcome import Outcome, nack_for
from .slots import Slots
from .suspects import Suspect

_LEND_AFTER = 10.0
_LOOK_AFTER_MIN = 0.05
_DELAY_MIN, _DELAY_MAX = 1.0, 60.0


class Wait:
    def __init__(self, lease: JobLease, slots: Slots, suspect: Suspect | None) -> None:
        self._lease = lease
        self._slots = slots
        self._suspect = suspect
        self._lend_at = clock() + _LEND_AFTER
        self._has_lent = False

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        runtime = self._slots.runtime
        with runtime.mutex:
            self._alarm = runtime.alarm(self._look)
            self._slots.waits.add(self._look)
            # A free lock is granted by then, and so costs no slot, and no delivery during a stop.
            self._alarm.set(clock() + _LOOK_AFTER_MIN)
        try:
            yield
        finally:
            with runtime.mutex:
                self._slots.waits.discard(self._look)
                runtime.drop_alarm(self._alarm)
                del self._alarm  # In this cycle, the job would wait for the garbage collector.

    async def take_slot_back(self) -> None:
        if self._has_lent and await self._slots.take_back(self._lease) and self._suspect:
            await self._get_alone(self._suspect)

    async def _get_alone(self, suspect: Suspect) -> None:
        await suspect.get_alone()

    def _look(self) -> None:
        self._lend_if_due(clock())
        self._alarm.set(self._lend_at)

    def _lend_if_due(self, now: float) -> None:
        if not self._has_lent and (now >= self._lend_at or self._slots.is_in_the_way(self._lease)):
            self._has_lent, self._lend_at = True, math.inf
            if self._suspect:
                self._suspect.share()
            self._slots.lend(self._lease)


class LockWait(Wait):
    """Also ends the wait after `lock_wait`. The LOCK has no limit, so it keeps its place."""

    def __init__(
        self,
        lease: JobLease,
        slots: Slots,
        suspect: Suspect | None,
        name: bytes,
        limit: float,
        timeout: float,
    ) -> None:
        """`limit` is the longest wait under one holder."""
        super().__init__(lease, slots, suspect)
        self.outcome: Outcome | None = None
        """Ends the delivery, unless the grant comes first."""
        self._name = name
        self._limit = limit
        self._timeout = timeout
        self._transport = lease.keeper.transport
        self._ask_at = clock() + limit

    async def _get_alone(self, suspect: Suspect) -> None:
        if not self.outcome:
            await suspect.get_alone()

    def _look(self) -> None:
        now = clock()
        if self._slots.is_stopping and self._limit < math.inf:
            self.outcome = self.outcome or suspended(self._lease, "the worker stops")
        if self.outcome:
            for request in self._lease.waits:
                self._transport.abandon(request)
            self._alarm.set(now + _LOOK_AFTER_MIN)  # The LOCK may not have been sent yet.
            return
        self._lend_if_due(now)
        if now >= self._ask_at:
            self._ask_at = math.inf
            self._transport.start(
                Request([b"LOCKINFO", self._name], Resend.READ), self._timeout, self._on_info
            )
        self._alarm.set(min(self._lend_at, self._ask_at))

    def _on_info(self, info: Request) -> None:
        if self._look not in self._slots.waits:
            return
        holders = () if info.error else info.reply["holders"]
        held = min((math.inf if it["held"] is None else it["held"] / 1000 for it in holders), default=0)
        if held < self._limit and not info.error:
            self._ask_at = clock() + max(self._limit - held, _LOOK_AFTER_MIN)
        else:
            reason = f"the lock {shown(self._name)!r} is busy"
            delay = min(max(held, _DELAY_MIN), _DELAY_MAX) * (1 + random.SystemRandom().random() / 4)
            nack = nack_for("lock_busy", reason, delay, attempt=1, is_dead_letter=False, random=0)
            self.outcome = Outcome("lock_busy", Suspended(reason), nack, f"will run again: {reason}")
        self._look()
