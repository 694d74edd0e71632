"""Locks that renew themselves. The blocking `Lock` wraps the same code."""

import math
import os
import weakref
from types import TracebackType
from typing import Any

from ._arguments import Duration, Name, millis, option, positive_seconds, seconds, word
from ._core import Core
from ._errors import (
    ClosedError,
    DeadlockError,
    Error,
    LockLostError,
    LockTimeoutError,
    RefusedError,
    UnavailableError,
    UsageError,
    may_be_too_new,
)
from ._io.runtime import Bell
from ._io.transport import Transport
from ._job_context import current_job
from ._leases import Claim, LeaseKeeper, LockLease, Rejoining, unlock_words
from ._protocol.ports import clock
from ._protocol.request import Request, Resend, waiting

# The cluster accepts 30 days.
_WAIT_MAX = 29 * 86_400


class AsyncLock:
    """A lock of the cluster, from `AsyncClient.lock`. Use it with `async with`.

    While it is held, the client renews its lease in the background. One object serves one holder at
    a time, so each task creates its own.
    """

    def __init__(
        self,
        core: Core,
        timeout: float,
        name: Name,
        *,
        ttl: Duration,
        wait: Duration,
        shared: bool = False,
        slots: int | None = None,
        owner: str | None = None,
        address: str | None = None,
    ) -> None:
        if shared and slots is not None:
            raise UsageError("a lock is either shared or has slots, not both")
        self._core = core
        self._timeout = timeout
        self._name = name
        self._mode = [b"SHARED"] if shared else option(b"SLOTS", slots)
        self._ttl_ms = millis("ttl", positive_seconds("ttl", ttl))
        self._wait = seconds("wait", wait)
        self._given_owner = owner
        self._address = address
        self._owner = ""
        self._is_member = address is not None and shared
        self._is_candidate = address is not None and not shared
        self._job_commands = math.inf
        self._lease: LockLease | None = None
        self._user_pid: int | None = None

    def __repr__(self) -> str:
        return f"<lock {self._name!r}, {'not held' if self.lost else f'token {self.token}'}>"

    @property
    def name(self) -> Name:
        """The name of the lock."""
        return self._name

    @property
    def token(self) -> int:
        """The fencing token of the last grant. It is higher than those of all earlier holders."""
        return self._last_lease().token

    @property
    def owner(self) -> str:
        """The owner of the last grant. Pass it to further locks of the same unit of work."""
        self._last_lease()
        return self._owner

    @property
    def lost(self) -> bool:
        """True unless the lock is certainly held. Long work should look at it, and then stop.

        It becomes True before the lease ends in the cluster, also if no node can be reached. Only
        if an operator takes the lock away does the next holder come first.
        """
        return self._lease is None or self._lease.reason_of_loss() is not None

    async def acquire(self) -> bool:
        """Waits for the lock. Returns False if other owners held it during the whole wait.

        After an error or a cancellation, the client withdraws the request in the background.
        """
        with self._core.transport.runtime.mutex:
            if self._user_pid == os.getpid():
                raise UsageError("this lock object is in use; create one for each thread or task")
            self._user_pid, self._lease = os.getpid(), None
        try:
            until = clock() + self._wait
            if self._given_owner:
                await self._check_owner(word(self._given_owner))
            if job := current_job.get():
                self._job_commands = len(job[0])
            if self._is_member:
                self._replace_lost_member()
            if not await self._attempt_until(until):
                self._user_pid = None
                return False
        except BaseException:
            self._user_pid = None
            if self._lease:
                self._give_back(self._lease)
            raise
        return True

    async def release(self) -> None:
        """Releases the lock, if it was acquired. Raises `LockLostError` if it was lost before.

        If the cluster cannot be reached, the lock ends with its lease. That is no error, because
        the work was protected to its end. In a forked child, the lock stays with the parent.
        """
        lease = self._lease
        if lease is None or self._user_pid != os.getpid():
            return
        if (job := current_job.get()) and len(job[0]) > self._job_commands:
            job[1]()
        transport = lease.keeper.transport
        request = Request(lease.unlock, Resend.READ)
        loss, is_answered = None, False
        try:
            with transport.runtime.mutex:
                self._user_pid = None
                lease.on_lost = None
                loss = lease.reason_of_loss()
                lease.keeper.end(lease, "it was released")
                lease.holder = None
            if loss is None:
                limit = min(self._timeout, lease.valid_until - clock())
                # If an earlier attempt has released the lock, the last one does not find it.
                if not await self._unlock(transport, request, limit) and not request.maybe_applied:
                    loss = "its lease has ended, or another client has released it"
                is_answered = True
        except Error:
            pass
        finally:
            if not is_answered:
                self._give_back(lease)
        if loss is not None:
            raise LockLostError(f"the lock {self._name!r} was lost: {loss}")

    async def wait_lost(self, timeout: Duration = math.inf) -> bool:
        """Waits until the lock is lost or released. Returns False if it is held after `timeout`."""
        lease, until = self._last_lease(), clock() + seconds("timeout", timeout)
        runtime = lease.keeper.transport.runtime
        bell = runtime.bell()
        with runtime.mutex:
            lease.watchers.append(bell)
        try:
            return await _wait_for_loss(lease, bell, until)
        finally:
            with runtime.mutex:
                lease.watchers.remove(bell)

    async def __aenter__(self) -> "AsyncLock":
        if not await self.acquire():
            raise LockTimeoutError(f"the lock {self._name!r} was not free within {self._wait:g} s")
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            await self.release()
        except LockLostError:
            if error is None:
                raise

    def _drop(self) -> None:
        """Releases the lock in the background, if it is still held."""
        if self._lease and self._user_pid == os.getpid():
            self._give_back(self._lease)
            self._user_pid = None

    def _tie_to(self, holder: object) -> None:
        """Releases the lock in the background if `holder` ends before it."""
        lease = self._last_lease()
        runtime = lease.keeper.transport.runtime
        lease.holder = weakref.ref(holder, lambda _: runtime.call_soon(self._drop_if_orphaned))

    def _drop_if_orphaned(self) -> None:
        if lease := self._lease:
            with lease.keeper.transport.runtime.mutex:
                if lease is self._lease and lease.is_orphaned():
                    self._drop()

    def _replace_lost_member(self) -> None:
        keeper, member = self._core.keeper, (word(self._name), word(self._address or ""))
        with keeper.transport.runtime.mutex:
            keeper.stop_rejoining(
                lambda old: (old.name, old.owner.partition(b" ")[2]) == member, self._timeout
            )

    def _last_lease(self) -> LockLease:
        if self._lease is None:
            raise UsageError(f"the lock {self._name!r} was not acquired")
        return self._lease

    def _give_back(self, lease: LockLease) -> None:
        with lease.keeper.transport.runtime.mutex:
            lease.keeper.end(lease, "it was released")
            if self._is_member:
                lease.keeper.stop_rejoining(lambda claim: claim.owner == lease.owner, self._timeout)
            lease.keeper.give_back(lease.name, lease.owner, lease.unlock, self._timeout)

    @staticmethod
    async def _unlock(transport: Transport, request: Request, timeout: float) -> bool:
        try:
            return bool(await transport.send(request, timeout))
        except RefusedError as error:
            if error.code != "NOTOWNER":
                raise
            return False

    async def _check_owner(self, owner: bytes) -> None:
        """The cluster gives an owner the same token again, so one release would end both holds."""
        keeper, claim = self._core.keeper, (word(self._name), owner)
        runtime, until = keeper.transport.runtime, clock() + self._timeout
        with runtime.mutex:
            if claim in ((lease.name, lease.owner) for lease in keeper.locks()):
                raise UsageError(f"this owner holds the lock {self._name!r} already")
        while keeper.is_returning(*claim):
            if clock() >= until:
                raise UnavailableError(f"the last request of this owner for {self._name!r} has no reply yet")
            await runtime.bell().wait(clock() + 0.01)

    async def _attempt_until(self, until: float) -> bool:
        while not await self._attempt(min(max(until - clock(), 0), _WAIT_MAX)):
            if clock() >= until:
                return False
        return True

    async def _attempt(self, wait: float) -> bool:
        if self._is_candidate and wait:
            try:
                return await self._request(wait, [b"STANDBY"])
            except RefusedError as error:
                if not may_be_too_new(error):
                    raise
        return await self._request(wait, [])

    async def _request(self, wait: float, options: list[bytes]) -> bool:
        transport, keeper = self._core.transport, self._core.keeper
        # A new owner each time, so that the withdrawal of an earlier request cannot hit this one.
        owner_text = self._given_owner or os.urandom(16).hex()
        if self._address is not None:
            owner_text += f" {self._address}"
        name, owner = word(self._name), word(owner_text)
        words = [b"LOCK", name, *self._mode, b"OWNER", owner, b"TTL", self._ttl_ms, b"NOTIFY"]
        request, lease = waiting(words + options, b"WAIT", wait), None
        ttl = int(self._ttl_ms) / 1000
        if self._is_candidate:
            # So a frozen candidate leaves the line before its turn comes.
            request.wait_max = max(ttl / 2, 1)

        def unlock(token: Any) -> None:
            if token is not None:
                keeper.give_back(name, owner, unlock_words(name, owner, token), self._timeout)

        request.undo = unlock
        try:
            with transport.runtime.mutex:
                _check_open(keeper)
                keeper.claims[request] = Claim(name, owner, words)
            token = await transport.send(request, self._timeout)
            if token is None:
                return False
            lease, begun_at = LockLease(keeper, name, owner, token, self._ttl_ms), request.sent_at
            if clock() > begun_at + lease.ttl / 3:
                # The grant came at some time during the wait, so the end of its lease is unknown.
                renewal = Request(lease.renewal, Resend.READ)
                if not await transport.send(renewal, self._timeout):
                    return False
                begun_at = renewal.sent_at
            lease.restart(begun_at)
            if self._is_member:
                lease.on_lost = lambda: keeper.keep(Rejoining(keeper, Claim(name, owner, words), ttl))
            with transport.runtime.mutex:
                _check_open(keeper)
                keeper.keep(lease)
                self._lease, self._owner = lease, owner_text
        except BaseException as error:
            if lease:
                self._give_back(lease)
            elif (request.is_sent or request.maybe_applied) and not isinstance(error, DeadlockError):
                with transport.runtime.mutex:
                    if claim := keeper.claims.get(request):
                        keeper.withdraw(claim, self._timeout)
            raise
        finally:
            with transport.runtime.mutex:
                keeper.claims.pop(request, None)
        return True


async def _wait_for_loss(lease: LockLease, bell: Bell, until: float) -> bool:
    while not (is_lost := lease.reason_of_loss() is not None) and clock() < until:
        await bell.wait(min(until, lease.valid_until))
    return is_lost


def _check_open(keeper: LeaseKeeper) -> None:
    if keeper.is_closed:
        raise ClosedError("the client is closed")
