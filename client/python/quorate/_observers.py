"""Follows a key, or the holders of a lock, with the reads that wait for a change."""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

from ._arguments import Name, shown, word
from ._errors import UnavailableError, UsageError
from ._protocol.ports import clock
from ._protocol.request import Request, Resend, waiting

T = TypeVar("T")
Send = Callable[[Request], Awaitable[Any]]

WAIT_MAX = 30.0

log = logging.getLogger("quorate")


class Versioned(NamedTuple):
    """The state of a key."""

    value: bytes | None
    """None if the key does not exist."""
    version: int
    """Each write gives a higher one. It is 0 if the key does not exist."""


class VersionedHash(NamedTuple):
    """The state of a hash."""

    fields: dict[str, bytes]
    """Empty if the key does not exist."""
    version: int
    """Each write gives a higher one. It is 0 if the key does not exist."""


@dataclass(frozen=True)
class Member:
    """A leader or a member of a service."""

    address: str
    """The text that it gave to `campaign` or `join`."""
    token: int
    """The fencing token of its lock. A later leader or member has a higher one."""


def followed_key(key: Name) -> bytes:
    name = word(key)
    if name.endswith(b"*"):
        raise UsageError(f"a key is no pattern; call follow_prefix({shown(name.rstrip(b'*'))!r})")
    return name


def key_state(reply: Any) -> tuple[Versioned, int]:
    return Versioned(reply[0], reply[1]), reply[1]


def hash_state(reply: Any) -> tuple[VersionedHash, int]:
    return VersionedHash(dict(reply[0]), reply[1]), reply[1]


def _holders(reply: Any, mode: bytes) -> list[Member]:
    # The owner is a random id, a space and the address. The node may put `user/` before the id.
    members = (
        Member(holder["owner"].partition(b" ")[2].decode(errors="surrogateescape"), holder["token"])
        for holder in reply["holders"]
        if holder["mode"] == mode
    )
    return sorted(members, key=lambda member: member.token)


def leader_state(reply: Any) -> tuple[Member | None, int]:
    return next(iter(_holders(reply, b"exclusive")), None), reply["revision"]


def members_state(reply: Any) -> tuple[list[Member], int]:
    # A member that has restarted has its old lock too, until that lease ends.
    holders = _holders(reply, b"shared")
    newest = {member.address: member for member in holders if member.address}
    return [member for member in holders if newest.get(member.address, member) is member], reply["revision"]


async def changes(
    send: Send, read: list[bytes], decode: Callable[[Any], tuple[T, int]], wait: float
) -> AsyncIterator[T]:
    """Yields the present state and each later one, until none has come for `wait`."""
    reply = await send(Request(read, Resend.READ))
    while True:
        # The caller may change what it gets, so the comparison has a copy of its own.
        yield decode(reply)[0]
        known, revision = decode(reply)
        state, until = known, clock() + wait
        while state == known:
            reply = await read_after(send, read, word(revision), until)
            state, revision = decode(reply)
            if state == known and clock() >= until:
                return


async def read_after(send: Send, read: list[bytes], revision: bytes, until: float) -> Any:
    """Returns the reply to one waiting read. It outlasts an outage that ends before `until`."""
    while True:
        rest = min(max(until - clock(), 0.001), WAIT_MAX)
        try:
            return await send(waiting([*read, b"AFTER", revision], b"WAIT", rest))
        except UnavailableError as error:
            if clock() >= until:
                raise
            log.warning("cannot observe %r, and will try again: %s", shown(read[1]), error)
