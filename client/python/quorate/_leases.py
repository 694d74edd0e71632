"""Renews the leases of locks and of running jobs in the background.

Invariant: the lease of a lock counts as lost here before it ends in the cluster. Its time counts
from the moment at which the last successful renewal was sent, and is shortened by a margin.
"""

import logging
import math
from collections.abc import Callable
from typing import Any, NamedTuple

from ._arguments import shown
from ._errors import ClosedError
from ._io.runtime import Event
from ._io.transport import Transport
from ._lock_owners import LockOwners
from ._protocol.ports import clock
from ._protocol.request import Request, Resend

# The rest covers clocks that drift, and the time that the holder needs to wake up.
_TRUSTED_PART = 0.9
_RETRY_PAUSE = 0.2

log = logging.getLogger("quorate")


def unlock_words(name: bytes, owner: bytes, token: int) -> list[bytes]:
    return [b"UNLOCK", name, b"OWNER", owner, b"TOKEN", b"%d" % token]


class Lease:
    """The lease of a job. It is lost only when the cluster says so, because it stands still during
    an outage, and a late commit is refused anyway.
    """

    holder: Callable[[], object] | None = None
    """A weak reference to the object without which nobody will end the lease."""
    waits: tuple[Request, ...] = ()
    """The requests for locks that end with it."""

    def __init__(self, keeper: LeaseKeeper, renewal: list[bytes], ttl: float, begun_at: float) -> None:
        self.keeper = keeper
        self.renewal = renewal
        self.ttl = ttl
        self.loss: str | None = None
        self.watchers: list[Event] = []
        self.renew_at = self.valid_until = math.inf
        self.request: Request | None = None
        self.restart(begun_at)

    def is_orphaned(self) -> bool:
        return self.holder is not None and self.holder() is None

    def renewal_words(self) -> list[bytes]:
        return self.renewal

    def restart(self, begun_at: float) -> None:
        self.renew_at = begun_at + self.ttl / 3

    def reason_of_loss(self) -> str | None:
        """Looks at the clock itself, so it is right also just after a pause of the process."""
        transport = self.keeper.transport
        with transport.runtime.mutex:
            if transport.is_closed:
                self.keeper.end(self, "the client is closed, or belongs to the parent process")
            elif clock() >= self.valid_until:
                self.keeper.lose(self, "it could not be renewed in time")
            return self.loss


class LockLease(Lease):
    is_member = False
    is_replaced = False
    """It was lost, and its owner has asked again. UNLOCK could end that later hold."""
    on_lost: Callable[[], None] | None = None

    def __init__(self, keeper: LeaseKeeper, name: bytes, owner: bytes, token: int, ttl_ms: bytes) -> None:
        self.name = name
        self.owner = owner
        self.token = token
        self.unlock = unlock_words(name, owner, token)
        super().__init__(keeper, [b"RENEW", *self.unlock[1:], b"TTL", ttl_ms], int(ttl_ms) / 1000, -math.inf)

    def restart(self, begun_at: float) -> None:
        super().restart(begun_at)
        self.valid_until = begun_at + self.ttl * _TRUSTED_PART


class Claim(NamedTuple):
    """A LOCK that may be waiting, or may be granted without a lease here."""

    name: bytes
    owner: bytes
    words: list[bytes]
    """The command without WAIT."""


class Rejoining(Lease):
    """Keeps a member whose lock was lost. Its renewal is the LOCK, and it never gives up."""

    def __init__(self, keeper: LeaseKeeper, claim: Claim, ttl: float) -> None:
        super().__init__(keeper, claim.words, ttl, clock() - ttl / 4)
        self.claim = claim


class LeaseKeeper:
    """All methods but `release` and `give_back` need the mutex."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self.owners = LockOwners(transport)
        self.claims: dict[Request, Claim] = {}
        self.is_closed = False
        self._leases: dict[Lease, None] = {}
        self._alarm = transport.runtime.alarm(self._renew_due)
        transport.on_push.append(self._on_push)
        transport.on_disconnect.append(self._on_disconnect)

    def locks(self) -> list[LockLease]:
        return [lease for lease in self._leases if isinstance(lease, LockLease)]

    def keep(self, lease: Lease) -> None:
        self._leases[lease] = None
        self.transport.runtime.background_users += 1
        self.transport.runtime.attend()
        self._alarm.set(lease.renew_at)

    def end(self, lease: Lease, reason: str) -> None:
        # First, so that an exception from a signal handler cannot leave it renewed.
        if lease in self._leases:
            del self._leases[lease]
            self.transport.runtime.background_users -= 1
        if lease.loss is None:
            lease.loss = reason
            for event in lease.watchers:
                event.set()
            if lease.request:
                self.transport.abandon(lease.request)
            for request in lease.waits:
                self.transport.abandon(request)

    def release(self, lease: LockLease, timeout: float) -> None:
        """Releases a lock in the background. A member that has lost it stops joining again."""
        with self.transport.runtime.mutex:
            self.end(lease, "it was released")
            if lease.is_member:
                self.stop_rejoining(lambda claim: claim.owner == lease.owner, timeout)
            if not lease.is_replaced:
                self.give_back(lease.name, lease.owner, lease.unlock, timeout)
            self.owners.remove_grant((lease.name, lease.owner), lease)

    def give_back(self, name: bytes, owner: bytes, words: list[bytes], timeout: float) -> None:
        """Sends UNLOCK in the background; or LOCK, and then UNLOCK if that returns a token."""

        def finish(request: Request) -> None:
            if words[0] == b"LOCK" and request.reply is not None:
                self.give_back(name, owner, unlock_words(name, owner, request.reply), timeout)
            self.owners.end((name, owner), request)

        with self.transport.runtime.mutex:
            request = Request(words, Resend.READ)
            self.owners.begin_return((name, owner), request)
            self.transport.clean_up(request, timeout, finish)

    def withdraw(self, claim: Claim, timeout: float) -> None:
        # CANCEL reaches no attempt of an earlier connection. A newer request of
        # the same owner replaces each, and returns the token if the lock was granted meanwhile.
        self.give_back(claim.name, claim.owner, [*claim.words, b"WAIT", b"1"], timeout)

    def stop_rejoining(self, matches: Callable[[Claim], bool], timeout: float) -> None:
        for lease in list(self._leases):
            if isinstance(lease, Rejoining) and matches(lease.claim):
                self.end(lease, "the member has left")
                self.withdraw(lease.claim, timeout)

    def close(self, timeout: float) -> None:
        """Gives all locks back. Waiters go first, or they would get the locks that are released."""
        self.is_closed = True
        self.stop_rejoining(lambda _: True, timeout)
        while self.claims:
            request, claim = self.claims.popitem()
            self.transport.abandon(request, ClosedError("the client is closed"))
            self.withdraw(claim, timeout)
        for lease in self.locks():
            self.end(lease, "the client is closed")
            self.give_back(lease.name, lease.owner, lease.unlock, timeout)

    def end_all(self) -> None:
        for lease in list(self._leases):
            self.end(lease, "the client is closed")

    def lose(self, lease: Lease, reason: str) -> None:
        if isinstance(lease, LockLease) and lease.loss is None:
            log.warning("the lock %r is lost: %s", shown(lease.name), reason)
            if lease.on_lost:
                lease.on_lost()
        self.end(lease, reason)

    def _renew_due(self) -> None:
        now = clock()
        for lease in list(self._leases):
            if lease.is_orphaned():
                self.end(lease, "its block has ended")
                continue
            if lease.request and not self.transport.has(lease.request):
                lease.request = None
            if now >= lease.valid_until:
                self.lose(lease, "it could not be renewed in time")
                continue
            # Leases that are almost due go along, so that many leases need few passes.
            if lease.request is None and now >= lease.renew_at - lease.ttl / 12:
                self._renew(lease)
            self._alarm.set(lease.valid_until if lease.request else min(lease.renew_at, lease.valid_until))

    def _renew(self, lease: Lease) -> None:
        lease.request = Request(lease.renewal_words(), Resend.READ)
        lease.request.is_urgent = True
        self.transport.start(lease.request, lease.ttl, lambda request: self._on_renewed(lease, request))

    def _on_renewed(self, lease: Lease, request: Request) -> None:
        lease.request = None
        if lease.loss is not None or isinstance(request.error, ClosedError):
            return
        is_replaced = request.words != lease.renewal_words()
        if request.error or is_replaced or (isinstance(lease, Rejoining) and not request.reply):
            lease.renew_at = clock() + lease.ttl / 12 + _RETRY_PAUSE
        elif request.reply:
            lease.restart(request.sent_at)
        else:
            self.lose(lease, "its lease expired, or another client released it")
            return
        self._alarm.set(lease.renew_at)

    def _on_push(self, push: Any) -> None:
        if isinstance(push, list) and push[:1] == [b"lost"]:
            for lease in self.locks():
                if [lease.name, lease.token] == push[1:3]:
                    self.lose(lease, "its lease expired, or LOCKFORCE released it")

    def _on_disconnect(self) -> None:
        # The cluster reports a loss to the connection that has renewed the lock last.
        for lease in self._leases:
            lease.renew_at = 0
        self._alarm.set(0)
