"""Locks that renew themselves. The blocking `Lock` wraps the same code.

This is the object that a program holds. `_lock_requests.py` asks for the lock, and `_leases.py`
renews it.
"""

import math
import os
import weakref
from types import TracebackType

from ._arguments import Duration, Name, count_word, millis, positive_seconds, seconds, word
from ._core import Core
from ._errors import Error, LockLostError, LockTimeoutError, RefusedError, UsageError
from ._io.runtime import Event
from ._leases import Lease, LockLease
from ._lock_requests import LockRequester, LockTerms, Role
from ._outer_locks import enter_block, outer_locks
from ._protocol.ports import clock
from ._protocol.request import Request, Resend
from ._worker.mistakes import Mistakes, current_job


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
        address: bytes | None = None,
        job: Lease | None = None,
    ) -> None:
        if shared and slots is not None:
            raise UsageError("a lock is either shared or has slots, not both")
        if owner is not None and not word(owner):
            raise UsageError("owner must not be empty; omit it for a random one")
        self._core = core
        self._timeout = timeout
        self._name = name
        mode = [b"SHARED"] if shared else [] if slots is None else [b"SLOTS", count_word("slots", slots)]
        role = Role.HOLDER if address is None else Role.MEMBER if shared else Role.CANDIDATE
        ttl_ms = millis("ttl", positive_seconds("ttl", ttl))
        self._terms = LockTerms(word(name), mode, ttl_ms, role, owner, address, job)
        self._wait = seconds("wait", wait)
        self._lease: LockLease | None = None
        """That of the last grant, also after its end."""
        self._acquiring_pid: int | None = None
        """Is set from `acquire` to `release`. A forked child has the object, but not the lock."""
        self._mistakes: Mistakes | None = None
        """Of the job whose handler holds this lock, unless it is from `Job.lock`."""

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
        """The owner of the last grant."""
        return self._last_lease().owner.decode()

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
            if self._is_in_use and self._terms.job is not None:
                raise UsageError(
                    "call job.lock without `with` or `acquire`: it holds the lock until the job commits"
                )
            if self._is_in_use:
                raise UsageError("this lock object is in use; call `lock` again in each thread or task")
            self._acquiring_pid, self._lease = os.getpid(), None
        try:
            until = clock() + self._wait
            if self._terms.role is Role.MEMBER:
                self._replace_lost_member()
            # The locks of one job have one owner, so the cluster knows that they belong together.
            outer = outer_locks(self._core.transport, with_job=self._terms.job is None)
            requester = LockRequester(self._core.keeper, self._timeout, self._terms, outer, self._on_grant)
            if not await requester.acquire(until):
                self._acquiring_pid = None
                return False
            # A semaphore admits several writers, so no update relies on it.
            is_semaphore = self._terms.mode[1:] not in ([], [b"1"])
            if self._terms.job is None and not is_semaphore and (job := current_job.get()):
                self._mistakes = job.mistakes
                self._mistakes.note_lock(self, self._terms.name)
        except BaseException:
            self._acquiring_pid = None
            if self._lease:
                self._release_in_background(self._lease)
            raise
        return True

    async def release(self) -> None:
        """Releases the lock, if it was acquired. Raises `LockLostError` if it was lost before.

        A membership from `join` raises no such error.

        If the cluster cannot be reached, the lock ends with its lease. That is no error, because
        the work was protected to its end. In a forked child, the lock stays with the parent.
        """
        lease = self._lease
        if lease is None or not self._is_in_use:
            return
        if self._mistakes:
            self._mistakes.note_release(self)
            self._mistakes = None
        loss, is_answered = None, False
        unlock = Request(lease.unlock, Resend.READ)
        try:
            loss = self._stop_renewing(lease, unlock)
            if loss is None:
                loss = await self._unlock(lease, unlock)
                self._end_turn(lease, unlock)
                is_answered = True
        except Error:
            pass
        finally:
            if not is_answered:
                self._release_in_background(lease)
                self._end_turn(lease, unlock)
        # A membership protects no work, and the client has restored it.
        if loss is not None and self._terms.role is not Role.MEMBER:
            raise LockLostError(f"the lock {self._name!r} was lost: {loss}")

    async def wait_lost(self, timeout: Duration = math.inf) -> bool:
        """Waits until the lock is lost or released. Returns False if it is held after `timeout`."""
        lease, until = self._last_lease(), clock() + seconds("timeout", timeout)
        runtime = lease.keeper.transport.runtime
        event = runtime.event()
        with runtime.mutex:
            lease.watchers.append(event)
        try:
            return await _wait_for_loss(lease, event, until)
        finally:
            with runtime.mutex:
                lease.watchers.remove(event)

    async def __aenter__(self) -> AsyncLock:
        if not await self.acquire():
            raise LockTimeoutError(f"the lock {self._name!r} was not free within {self._wait:g} s")
        if self._terms.job is None:
            enter_block(self._last_lease())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            await self.release()
        except LockLostError:
            if error is None:
                raise

    # For the blocking `Lock`, and for the locks of jobs

    @property
    def _is_in_use(self) -> bool:
        return self._acquiring_pid == os.getpid()

    def _drop(self) -> None:
        """Releases the lock in the background, if it is still held."""
        if self._lease and self._is_in_use:
            self._release_in_background(self._lease)
            self._acquiring_pid = None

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

    # The steps of acquire

    def _replace_lost_member(self) -> None:
        """Otherwise a program that joins again after a loss would stay listed after it has left."""
        keeper, member = self._core.keeper, (self._terms.name, self._terms.address)
        with keeper.transport.runtime.mutex:
            keeper.stop_rejoining(
                lambda old: (old.name, old.owner.partition(b" ")[2]) == member, self._timeout
            )

    def _on_grant(self, lease: LockLease) -> None:
        self._lease = lease

    # The steps of release

    def _stop_renewing(self, lease: LockLease, unlock: Request) -> str | None:
        """Returns the reason if the lock was lost before."""
        with lease.keeper.transport.runtime.mutex:
            self._acquiring_pid = None
            lease.on_lost = None
            loss = lease.reason_of_loss()
            lease.keeper.end(lease, "it was released")
            lease.holder = None
            if loss is None:
                lease.keeper.owners.begin_unlock((lease.name, lease.owner), unlock)
            return loss

    async def _unlock(self, lease: LockLease, request: Request) -> str | None:
        """Returns the reason if the cluster did not have the lock any more."""
        limit = min(self._timeout, lease.valid_until - clock())
        try:
            was_held = await lease.keeper.transport.send(request, limit)
        except RefusedError as error:
            if error.code != "NOTOWNER":
                raise
            was_held = False
        # If an earlier attempt has released the lock, the last one does not find it.
        if was_held or request.maybe_applied:
            return None
        return "its lease expired, or another client released it"

    def _end_turn(self, lease: LockLease, unlock: Request) -> None:
        with lease.keeper.transport.runtime.mutex:
            lease.keeper.owners.end((lease.name, lease.owner), unlock)

    def _release_in_background(self, lease: LockLease) -> None:
        lease.keeper.release(lease, self._timeout)

    def _last_lease(self) -> LockLease:
        if self._lease is None:
            raise UsageError(f"the lock {self._name!r} was not acquired")
        return self._lease


async def _wait_for_loss(lease: LockLease, event: Event, until: float) -> bool:
    while not (is_lost := lease.reason_of_loss() is not None) and clock() < until:
        await event.wait(min(until, lease.valid_until))
    return is_lost
