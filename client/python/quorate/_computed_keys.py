"""Lets one caller in the cluster compute a missing key.

The caller whose turn it is gets a *ticket*. The cluster stores its value only with this ticket,
which any write or DEL of the key revokes. docs/coding/writing-a-library.md has the rules.
"""

import contextlib
from collections.abc import Awaitable, Callable

from ._arguments import Duration, Value, millis, positive_seconds, seconds, word
from ._errors import InDoubtError, RefusedError, UnavailableError, lacks_room
from ._io.transport import Transport
from ._protocol.request import Request, Resend
from ._protocol.routing import request_for, tag_of
from ._transaction import Transaction

_LAST_READ_TIMEOUT = 2.0
_MARKER_TTL = 24 * 3600


def invalidation(key: bytes) -> Transaction:
    """Workers of 0.8.0 have no tickets. They watch a marker, which has the shard of the key."""
    marker = (key if tag_of(key) != key else b"%s{%s}" % (key, key)) + b":invalidated"
    return Transaction().delete(key).set(marker, "", ttl=_MARKER_TTL)


class Fill:
    """One call of `get_or_compute`."""

    def __init__(
        self, transport: Transport, timeout: float, key: bytes, ttl: Duration | None, wait: Duration
    ) -> None:
        self._transport = transport
        self._timeout = timeout
        self._key = key
        self._expiry = [] if ttl is None else [b"PX", millis("ttl", positive_seconds("ttl", ttl))]
        self._wait_ms = millis("wait", seconds("wait", wait) or 0.001)

    async def get_or_compute(self, compute: Callable[[], Awaitable[Value]]) -> bytes:
        value, ticket = await self._wait_for_value_or_turn()
        if value is not None:
            return value
        if not ticket:
            return word(await compute())
        try:
            value = word(await compute())
        except BaseException as error:
            self._pass_turn(has_failed=isinstance(error, Exception))
            raise
        await self._store(value, ticket)
        return value

    async def _wait_for_value_or_turn(self) -> tuple[bytes | None, int]:
        """The ticket is 0 if the time limit has come before the turn."""
        fill = request_for([b"GETV", self._key, b"FILL", self._wait_ms, b"TICKET"])
        # A cancelled wait has the reply nil.
        fill.undo = lambda reply: self._pass_turn() if reply and reply[2] else None
        with contextlib.suppress(UnavailableError, InDoubtError):
            value, _, ticket = await self._transport.send(fill, self._timeout)
            return value, ticket
        read = Request([b"GET", self._key], Resend.READ)
        return await self._transport.send(read, min(self._timeout, _LAST_READ_TIMEOUT)), 0

    async def _store(self, value: bytes, ticket: int) -> None:
        try:
            words = [b"SET", self._key, value, b"TICKET", word(ticket), *self._expiry]
            await self._transport.send(Request(words, Resend.REPEAT), self._timeout)
        except BaseException as error:
            # The values of the other callers would be refused too, for example as too large.
            self._pass_turn(has_failed=isinstance(error, RefusedError) and not lacks_room(error))
            if not lacks_room(error):
                raise

    def _pass_turn(self, *, has_failed: bool = False) -> None:
        words = [b"CANCEL", b"FILL", self._key] + [b"FAILED"] * has_failed
        self._transport.clean_up(Request(words, Resend.READ), self._timeout)
