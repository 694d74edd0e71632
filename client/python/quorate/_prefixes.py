"""Lists and follows the keys whose names begin with a prefix."""

from bisect import insort
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

from ._arguments import Name, shown, word
from ._errors import UsageError
from ._observers import Send, read_after
from ._protocol.ports import clock
from ._protocol.request import Request, Resend


@dataclass(frozen=True, slots=True)
class PrefixView:
    """A state of the keys with a prefix. The client never changes it afterwards."""

    values: dict[str, bytes]
    """All keys, with their whole names, and sorted by them."""
    changed: dict[str, bytes]
    """The keys that are new or have another value. The first view has all keys here."""
    deleted: list[str]
    """The names that the view before had, and this one lacks."""


def prefix_words(prefix: Name) -> list[bytes]:
    name = word(prefix)
    if name.endswith(b"*"):
        raise UsageError(f"a prefix is no pattern; pass {shown(name.rstrip(b'*'))!r}, or use scan")
    return [b"GETPREFIX", name]


async def views(send: Send, read: list[bytes], wait: float) -> AsyncIterator[PrefixView]:
    """Yields the present state and each later one, until none has come for `wait`."""
    reply = await send(Request(read, Resend.READ))
    # The caller may change what it gets, so each view has copies.
    values: dict[str, bytes] = reply["values"]
    yield PrefixView(values.copy(), values.copy(), [])
    until = clock() + wait
    while True:
        reply = await read_after(send, read, reply["revision"], until)
        changed, deleted = _differences(values, reply)
        if changed or deleted:
            values = _updated(values, changed, deleted)
            yield PrefixView(values.copy(), changed, deleted)
            until = clock() + wait
        elif clock() >= until:
            return


def _differences(values: dict[str, bytes], reply: Any) -> tuple[dict[str, bytes], list[str]]:
    changed = {name: value for name, value in reply["values"].items() if values.get(name) != value}
    if reply["full"]:
        return changed, [name for name in values if name not in reply["values"]]
    names = (name.decode(errors="surrogateescape") for name in reply["deleted"])
    return changed, [name for name in names if name in values]


def _updated(values: dict[str, bytes], changed: dict[str, bytes], deleted: list[str]) -> dict[str, bytes]:
    """May reuse `values`."""
    for name in deleted:
        del values[name]
    new_names = [name for name in changed if name not in values]
    names = list(values) if new_names else []
    for name in new_names:
        # The order of the nodes is that of the bytes.
        insort(names, name, key=lambda name: name.encode(errors="surrogateescape"))
    values.update(changed)
    return {name: values[name] for name in names} if new_names else values
