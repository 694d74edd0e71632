"""Asks the cluster for a lock, and leaves nothing behind if the caller is interrupted.

An exception can come at any line, from a signal handler or a cancellation. Whatever the request has
got by then is given back: a waiting request is withdrawn, and a granted lock is released.
"""

import enum
import os
from collections.abc import Callable
from typing import Any, NamedTuple

from ._arguments import shown, word
from ._errors import ClosedError, DeadlockError, UnavailableError, UsageError
from ._leases import Claim, Lease, LeaseKeeper, LockLease, Rejoining, unlock_words
from ._protocol.ports import clock
from ._protocol.request import Request, Resend, waiting

# The cluster accepts 30 days.
_WAIT_MAX = 29 * 86_400
# A wait for a turn gets no event if its job ends, or if a signal cuts the other call short.
_TURN_CHECK_INTERVAL = 0.25


class Role(enum.Enum):
    HOLDER = enum.auto()
    CANDIDATE = enum.auto()
    """It stands in an election, so a long wait is normal."""
    MEMBER = enum.auto()
    """It belongs to a service, and joins again after a loss."""


class LockTerms(NamedTuple):
    name: bytes
    mode: list[bytes]
    """The options SHARED or SLOTS."""
    ttl_ms: bytes
    role: Role
    owner: str | None
    """None for a random one."""
    address: bytes | None
    """What observers of a candidate or a member see."""
    job: Lease | None
    """The wait ends with this lease."""

    def new_claim(self) -> Claim:
        # A new owner each time, so that the withdrawal of an earlier request cannot hit this one.
        id = word(self.owner or os.urandom(16).hex())
        owner = id if self.address is None else b"%s %s" % (id, self.address)
        words = [b"LOCK", self.name, *self.mode, b"OWNER", owner, b"TTL", self.ttl_ms, b"NOTIFY"]
        return Claim(self.name, owner, words)


class _TurnTakenError(Exception):
    """Another thread with the same owner was quicker."""


def _is_waiting(request: Request | None) -> bool:
    """Returns whether the cluster may still keep a request in the line of its lock."""
    if request is None or not request.wait:
        return False
    return request.wait_until is None or clock() < request.wait_until


class LockRequester:
    def __init__(
        self,
        keeper: LeaseKeeper,
        timeout: float,
        terms: LockTerms,
        outer: list[LockLease],
        on_grant: Callable[[LockLease], None],
    ) -> None:
        """From the call of `on_grant` on, its caller must give the lock back."""
        self._keeper = keeper
        self._transport = keeper.transport
        self._timeout = timeout
        self._terms = terms
        self._outer = outer
        self._on_grant = on_grant

    async def acquire(self, until: float) -> bool:
        """Returns False if other owners have held the lock until this time."""
        while await self._wait_for_turn(until):
            try:
                if await self._attempt(min(max(until - clock(), 0), _WAIT_MAX)):
                    return True
            except _TurnTakenError:
                continue
            except DeadlockError as error:
                error._is_own = any(lease.name == self._terms.name for lease in self._outer)
                raise
            if clock() >= until:
                break
        return False

    async def _wait_for_turn(self, until: float) -> bool:
        """Returns False if an earlier call of this owner still waits for the lock at this time."""
        if not self._terms.owner:
            return True
        holder = self._terms.name, word(self._terms.owner)
        owners, event = self._keeper.owners, self._transport.runtime.event()
        reply_by = clock() + self._timeout
        while True:
            with self._transport.runtime.mutex:
                self._check_job()
                if owners.holds(holder):
                    raise UsageError(f"this owner already holds the lock {shown(holder[0])!r}")
                if not owners.is_busy(holder):
                    return True
                now, is_waiting = clock(), _is_waiting(owners.call_of(holder))
                owners.watch(holder, event)
            if is_waiting:
                if now >= until:
                    return False
                reply_by = now + _TURN_CHECK_INTERVAL + self._timeout
            elif now >= reply_by:
                raise UnavailableError(
                    f"the last request of this owner for {shown(holder[0])!r} has no reply yet"
                )
            await event.wait(min(now + _TURN_CHECK_INTERVAL, until if is_waiting else reply_by))

    async def _attempt(self, wait: float) -> bool:
        if not wait:
            return await self._request(wait)
        options = [part for lease in self._outer for part in (b"WITHIN", lease.name, word(lease.token))]
        return await self._request(wait, *options, *[b"STANDBY"] * (self._terms.role is Role.CANDIDATE))

    async def _request(self, wait: float, *options: bytes) -> bool:
        claim, keeper = self._terms.new_claim(), self._keeper
        request, lease = self._new_request(claim, wait, options), None
        try:
            with self._transport.runtime.mutex:
                self._check_open()
                self._take_turn(claim, request)
                self._tie_to_job(request)
                keeper.claims[request] = claim
            token = await self._transport.send(request, self._timeout)
            is_held = False
            if token is not None:
                lease = LockLease(keeper, claim.name, claim.owner, token, self._terms.ttl_ms)
                is_held = await self._keep(lease, claim, request.sent_at)
            # In a `finally`, a signal could skip this, and the owner would keep its turn.
            self._end_turn(claim, request)
            return is_held
        except BaseException as error:
            try:
                self._give_back(claim, request, lease, error)
            finally:
                self._end_turn(claim, request)
            raise

    def _give_back(
        self, claim: Claim, request: Request, lease: LockLease | None, error: BaseException
    ) -> None:
        if lease:
            self._keeper.release(lease, self._timeout)
        elif (request.is_sent or request.maybe_applied) and not isinstance(error, DeadlockError):
            with self._transport.runtime.mutex:
                # Otherwise `close` has withdrawn it.
                if request in self._keeper.claims:
                    self._keeper.withdraw(claim, self._timeout)

    def _end_turn(self, claim: Claim, request: Request) -> None:
        with self._transport.runtime.mutex:
            self._keeper.claims.pop(request, None)
            self._keeper.owners.end((claim.name, claim.owner), request)

    def _take_turn(self, claim: Claim, request: Request) -> None:
        if self._terms.owner:
            owners, holder = self._keeper.owners, (claim.name, claim.owner)
            if owners.holds(holder) or owners.is_busy(holder):
                raise _TurnTakenError
            owners.begin_lock(holder, request)

    def _new_request(self, claim: Claim, wait: float, options: tuple[bytes, ...]) -> Request:
        def release_late_grant(token: Any) -> None:
            if token is not None:
                unlock = unlock_words(claim.name, claim.owner, token)
                self._keeper.give_back(claim.name, claim.owner, unlock, self._timeout)

        request = waiting([*claim.words, *options], b"WAIT", wait)
        request.undo = release_late_grant
        if self._terms.role is Role.CANDIDATE:
            # So a frozen candidate leaves the line before it would get the lock.
            request.wait_max = max(int(self._terms.ttl_ms) / 2000, 1)
        return request

    async def _keep(self, lease: LockLease, claim: Claim, asked_at: float) -> bool:
        """Begins the renewals of a grant. Returns False if its lease has ended already."""
        if clock() > asked_at + lease.ttl / 3:
            # The grant came at some time during the wait, so the end of its lease is unknown.
            renewal = Request(lease.renewal, Resend.READ)
            if not await self._transport.send(renewal, self._timeout):
                return False
            asked_at = renewal.sent_at
        lease.restart(asked_at)
        if self._terms.role is Role.MEMBER:
            keeper, ttl, lease.is_member = self._keeper, lease.ttl, True
            lease.on_lost = lambda: keeper.keep(Rejoining(keeper, claim, ttl))
        with self._transport.runtime.mutex:
            self._check_open()
            self._keeper.keep(lease)
            self._keeper.owners.add_grant((claim.name, claim.owner), lease)
            self._on_grant(lease)
        return True

    def _tie_to_job(self, request: Request) -> None:
        self._check_job()
        if job := self._terms.job:
            job.waits = (*(other for other in job.waits if not other.is_done), request)

    def _check_job(self) -> None:
        if self._terms.job and self._terms.job.loss is not None:
            raise UnavailableError("the request was withdrawn")

    def _check_open(self) -> None:
        if self._keeper.is_closed:
            raise ClosedError("the client is closed")
