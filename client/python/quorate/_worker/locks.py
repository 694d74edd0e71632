"""The locks that a job takes with `Job.lock`. Each ends with its job or its step."""

import contextlib
import math
import os
from collections.abc import Callable
from typing import NamedTuple

from .._arguments import seconds, shown, word
from .._errors import (
    DeadlockError,
    Error,
    FencedError,
    LockLostError,
    LockTimeoutError,
    UnavailableError,
    UsageError,
    lacks_room,
)
from .._io.runtime import Event
from .._io.transport import Transport
from .._leases import LockLease
from .._locks import AsyncLock
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._protocol.routing import shard_of, tag_of, topic_name
from .._transaction import Transaction
from .countdown import Countdown
from .errors import OtherShardError
from .job import LockOptions
from .lease import JobLease
from .rules.outcome import Outcome
from .settings import Binding
from .waits import LockWait


class ShardCheck:
    """Refuses a lock that could not fence the commit of a job. The jobs of a run share it."""

    def __init__(self, transport: Transport, timeout: float) -> None:
        self._transport = transport
        self._timeout = timeout
        self._shards: int | None = None

    async def check(self, topic: bytes, name: bytes) -> None:
        if tag_of(name) == tag_of(topic):
            return
        if self._shards is None:
            # SHARDS needs all rights. If no session is free, the commit still refuses the name.
            with contextlib.suppress(Error):
                opening = Request([b"SESSION", b"OPEN"], Resend.READ)
                opening.undo = self._close_session
                reply = await self._transport.send(opening, self._timeout)
                self._shards = reply[1]
                self._close_session(reply)
        if self._shards and shard_of(name, self._shards) != shard_of(topic, self._shards):
            fault = f"the lock {shown(name)!r} is in another shard than the topic {shown(topic)!r}"
            raise OtherShardError(f"{fault}; begin its name with {{{shown(tag_of(topic))}}}")

    def _close_session(self, opened: list[int]) -> None:
        self._transport.clean_up(Request([b"SESSION", b"CLOSE", word(opened[0])], Resend.READ), self._timeout)


class _Turn(NamedTuple):
    """A call that is taking a lock."""

    waits_until: float
    calls_behind: list[Event]


class JobLocks:
    def __init__(
        self,
        client: Binding,
        lease: JobLease,
        shard_check: ShardCheck,
        countdown: Countdown | None,
        new_wait: Callable[[bytes, bool], LockWait],
        decide: Callable[[Outcome], BaseException],
    ) -> None:
        """`new_wait` takes the name of a lock, and whether the call has a `wait` of its own."""
        self._core, self._timeout = client.core, client.timeout
        self._transport = lease.keeper.transport
        self._runtime = self._transport.runtime
        self._lease = lease
        self._shard_check = shard_check
        self._countdown = countdown
        self._new_wait = new_wait
        self._decide = decide
        self._held: dict[bytes, AsyncLock] = {}
        self._turns: dict[bytes, _Turn] = {}
        self._owner = self._new_owner()
        """With one owner for all locks, the cluster detects a deadlock."""
        self._lacks_lock = False
        """Whether the last call of `take` has not got its lock."""
        self._step_task_id: int | None = None

    async def take(self, name: bytes, options: LockOptions, transaction: Transaction) -> AsyncLock:
        """Calls for one name take turns. Otherwise the second would wait for the job's own lock."""
        runtime, wait = self._runtime, seconds("wait", options.wait)
        until = clock() + wait
        while True:
            with runtime.mutex:
                if name in self._held and name not in self._turns:
                    return self._held_in_same_mode(name, options)
                if name not in self._turns:
                    self._turns[name] = _Turn(until, [])
                    break
                earlier = self._turns[name]
                earlier.calls_behind.append(event := runtime.event())
            waits_longer = earlier.waits_until > max(until, clock())
            if waits_longer and clock() >= until:
                await runtime.pause()  # A loop that tries again must not stop other tasks.
                raise LockTimeoutError(f"the lock {name!r} was not free within {wait:g} s")
            await event.wait(until if waits_longer else math.inf)
            options = options._replace(wait=max(until - clock(), 0))
        try:
            return await self._take(name, options, transaction)
        finally:
            with runtime.mutex:
                turn = self._turns.pop(name)
            for event in turn.calls_behind:
                event.set()

    def _new_owner(self) -> str:
        """Leads an operator from a lock to its job."""
        return f"job-{self._lease.message.id}-{os.urandom(16).hex()}"

    def _new_lock(self, name: bytes, options: LockOptions) -> AsyncLock:
        return AsyncLock(
            self._core,
            self._timeout,
            name,
            ttl=self._lease.ttl if options.ttl is None else options.ttl,
            wait=options.wait,
            shared=options.shared,
            slots=options.slots,
            owner=self._owner,
            job=self._lease,
        )

    def _held_in_same_mode(self, name: bytes, options: LockOptions) -> AsyncLock:
        if self._held[name]._terms.mode != self._new_lock(name, options)._terms.mode:
            raise UsageError(f"the job holds {shown(name)!r} in another mode; always use the same one")
        return self._held[name]

    async def _take(self, name: bytes, options: LockOptions, transaction: Transaction) -> AsyncLock:
        lock = self._new_lock(name, options)
        # If the wait counted, a dead holder would make dead letters of all jobs behind it.
        with self._countdown.paused() if self._countdown else contextlib.nullcontext():
            await self._shard_check.check(topic_name(self._lease.message.topic), name)
            wait = self._new_wait(name, options.wait != math.inf)
            try:
                await self._acquire(lock, wait)
                is_held = self._keep(lock, transaction)
            finally:
                await wait.take_slot_back()
        if is_held and not self._lease.tell_loss():
            return lock
        await self._runtime.pause()  # A loop that tries again must not stop other tasks.
        raise LockLostError(f"{self._lease.label} is over, so it cannot take a lock")

    async def _acquire(self, lock: AsyncLock, wait: LockWait) -> None:
        self._lacks_lock = True
        try:
            with wait.watching():
                await lock.__aenter__()
        except Error as error:
            if not self._lease.tell_loss():
                if wait.outcome and isinstance(error, UnavailableError):
                    raise self._decide(wait.outcome) from None
                raise
        self._lacks_lock, wait.outcome = False, None

    def _keep(self, lock: AsyncLock, transaction: Transaction) -> bool:
        with self._runtime.mutex:
            if self._lease.tell_loss():
                lock._drop()
                return False
            self._held[lock._terms.name] = lock
            transaction.fence(lock)
            return True

    def waits_until(self, time: float) -> bool:
        """Returns whether a call waits, and would not give up before `time`. It needs the mutex."""
        return any(it.waits_until >= time and name not in self._held for name, it in self._turns.items())

    def holds_any(self) -> bool:
        return bool(self._held)

    def around_caller(self, handler_task_id: int) -> list[LockLease]:
        """Returns the locks if their step or job cannot end before the calling task goes on."""
        if self._runtime.task_id() != (self._step_task_id or handler_task_id):
            return []
        return [lock._last_lease() for lock in self._held.copy().values() if lock._is_in_use]

    def begin_step(self) -> None:
        self._step_task_id = self._runtime.task_id()

    def release(self) -> None:
        self._step_task_id = None
        if self._held:
            with self._runtime.mutex:
                held, self._held = self._held, {}
                # With the same owner, the next step would wait for the replies to these releases.
                self._owner = self._new_owner()
                for lock in held.values():
                    lock._drop()

    def lacked_room(self, error: BaseException) -> bool:
        return self._lacks_lock and lacks_room(error)

    async def explains(self, error: BaseException) -> bool:
        """Returns whether the error comes from a deadlock or a lost lock, and so is no failure."""
        # A handler that releases its lock itself would be fenced in each attempt.
        locks = [lock for lock in self._held.copy().values() if lock._is_in_use]
        if not isinstance(error, (FencedError, LockLostError)):
            is_deadlock = isinstance(error, DeadlockError) and not error._is_own
            return is_deadlock and (bool(locks) or self._lacks_lock)
        for lock in locks:
            # The refusal can arrive before the news of the loss.
            fence = Request([b"FENCE", word(lock.name), word(lock.token)], Resend.READ)
            with contextlib.suppress(Error):
                if lock.lost or not await self._transport.send(fence, self._timeout):
                    return True
        return False
