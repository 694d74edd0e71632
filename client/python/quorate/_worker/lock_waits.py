"""Applies the rule `LockWaits` to each `Job.lock` in an app that has no wait of its own."""

import contextlib
import logging
import math
import random
from collections.abc import Awaitable, Callable, Iterator

from .._arguments import shown
from .._errors import Error, LockTimeoutError, UnavailableError
from .._io.transport import Transport
from .._locks import AsyncLock
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .errors import suspended
from .job import Suspended
from .lease import JobLease
from .rules.lock_waits import LONG_WAIT, LockWaits
from .rules.outcome import Outcome, nack_for
from .rules.turns import Turns

_NO_FREE_SLOT = (
    "the app has no free slot, and its jobs have waited for 10 s for the lock %r; "
    "set lock_wait, so that such jobs give their slots to others"
)

log = logging.getLogger("quorate")


class AppLocks:
    """The tasks of an app share it."""

    def __init__(self, transport: Transport, timeout: float, turns: Turns) -> None:
        self._transport = transport
        self._runtime = transport.runtime
        self._timeout = timeout
        self._turns = turns
        self._rule = LockWaits()
        self._waiting_jobs: list[JobLease] = []
        self._is_stopping = False

    def stop(self) -> None:
        """Ends the waits under a `lock_wait`, so that none uses up the grace."""
        with self._runtime.mutex:
            self._is_stopping = True
            for lease in self._waiting_jobs.copy():
                for request in lease.waits:
                    self._transport.abandon(request)

    async def take(
        self,
        lease: JobLease,
        name: bytes,
        is_shared: bool,
        lock_wait: float,
        acquire: Callable[[float], Awaitable[AsyncLock]],
    ) -> AsyncLock | Outcome:
        """`acquire` takes a wait. An outcome ends the delivery."""
        if lock_wait == math.inf:
            with self._warning_of_long_wait(name):
                return await acquire(math.inf)
        # The grant of a shared lock says nothing about the wait for an exclusive one.
        key = bytes([is_shared]) + name
        with self._runtime.mutex:
            wait = 0.0 if self._is_stopping else self._rule.begin_wait(key, lock_wait, clock())
        try:
            with self._ending_at_stop(lease):
                lock = await acquire(wait)
        except LockTimeoutError:
            token = await self._oldest_token(name) if wait else 0
            with self._runtime.mutex:
                delay = self._rule.note_refusal(key, wait, token, clock(), random.SystemRandom().random())
            reason = f"the lock {shown(name)!r} is busy"
            nack = nack_for("lock_busy", reason, delay, attempt=1, is_dead_letter=False, random=0)
            return Outcome(
                "lock_busy", Suspended(reason), nack, f"will run again: {reason}" if wait else None
            )
        except UnavailableError:
            if not self._is_stopping:
                raise
            return suspended(lease, "the worker stops")
        with self._runtime.mutex:
            self._rule.note_grant(key)
        return lock

    @contextlib.contextmanager
    def _ending_at_stop(self, lease: JobLease) -> Iterator[None]:
        with self._runtime.mutex:
            self._waiting_jobs.append(lease)
        try:
            yield
        finally:
            with self._runtime.mutex:
                self._waiting_jobs.remove(lease)

    async def _oldest_token(self, name: bytes) -> int:
        try:
            info = await self._transport.send(Request([b"LOCKINFO", name], Resend.READ), self._timeout)
        except Error:
            return 0
        return min((int(holder["token"]) for holder in info["holders"]), default=0)

    @contextlib.contextmanager
    def _warning_of_long_wait(self, name: bytes) -> Iterator[None]:
        is_long = False

        def on_alarm() -> None:
            nonlocal is_long
            is_long = True
            if self._rule.begin_long_wait(self._turns.concurrency, self._turns.is_full, clock()):
                log.warning(_NO_FREE_SLOT, shown(name))

        with self._runtime.mutex:
            alarm = self._runtime.alarm(on_alarm)
            alarm.set(clock() + LONG_WAIT)
        try:
            yield
        finally:
            with self._runtime.mutex:
                self._runtime.drop_alarm(alarm)
                if is_long:
                    self._rule.end_long_wait()
