"""Knows what each owner is doing with a lock, so that its calls can take turns.

The cluster gives an owner the same token again. So two LOCKs of one owner would both succeed, and
an UNLOCK would also end the hold that a LOCK beside it has got.

Invariant: an owner sends LOCK only while it has neither this lock nor another request for it.

All methods need the mutex.
"""

from typing import Protocol
from weakref import WeakValueDictionary

from ._io.runtime import Event
from ._io.transport import Transport
from ._protocol.request import Request

Holder = tuple[bytes, bytes]
"""The name of a lock, and an owner."""


class Grant(Protocol):
    loss: str | None
    is_replaced: bool


class LockOwners:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        # These two are weak, because the exception of a signal handler can skip any clean-up.
        self._grants: WeakValueDictionary[Holder, Grant] = WeakValueDictionary()
        self._calls: WeakValueDictionary[Holder, Request] = WeakValueDictionary()
        self._returns: dict[Request, Holder] = {}
        """The requests that give a lock back in the background."""
        self._watchers: dict[Holder, dict[Event, None]] = {}

    def holds(self, holder: Holder) -> bool:
        grant = self._grants.get(holder)
        return grant is not None and grant.loss is None

    def add_grant(self, holder: Holder, grant: Grant) -> None:
        self._grants[holder] = grant

    def remove_grant(self, holder: Holder, grant: Grant) -> None:
        if self._grants.get(holder) is grant:
            del self._grants[holder]

    def call_of(self, holder: Holder) -> Request | None:
        """Returns the LOCK or UNLOCK of a call that has not ended."""
        return self._calls.get(holder)

    def is_busy(self, holder: Holder) -> bool:
        returns = (request for request, other in self._returns.items() if other == holder)
        return holder in self._calls or any(map(self._transport.has, returns))

    def begin_lock(self, holder: Holder, request: Request) -> None:
        self._calls[holder] = request
        if lost := self._grants.pop(holder, None):
            lost.is_replaced = True

    def begin_unlock(self, holder: Holder, request: Request) -> None:
        self._calls[holder] = request
        self._grants.pop(holder, None)

    def begin_return(self, holder: Holder, request: Request) -> None:
        self._returns[request] = holder

    def end(self, holder: Holder, request: Request) -> None:
        self._returns.pop(request, None)
        if self._calls.get(holder) is request:
            del self._calls[holder]
        for event in self._watchers.pop(holder, ()):
            event.set()

    def watch(self, holder: Holder, event: Event) -> None:
        """Sets the event when the next request of this holder ends."""
        self._watchers.setdefault(holder, {})[event] = None
