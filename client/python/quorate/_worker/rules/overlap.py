"""Which names the calls of a handler may have, and which calls may overlap.

A *read* is a call whose value is stored. It may overlap with any other. Spawns may overlap with
each other. All other calls run alone.
"""

from collections.abc import Sequence
from typing import Literal

from ..._arguments import shown

CallKind = Literal["step", "wait", "spawn", "join"]
Advice = Literal["parallel", "deadline", "join"]

_NAME_BYTES_MAX = 256


class Overlap:
    def __init__(self) -> None:
        self.running: CallKind | None = None
        """The kind of the running calls that are no reads."""
        self._count = 0
        self._names: set[bytes] = set()

    def claim(self, names: Sequence[bytes]) -> str | None:
        """Takes the names of a call, or returns what is wrong with one."""
        for name in names:
            if not self.claim_stored(name):
                return f"the name {shown(name)!r} is used twice; in a loop, add the index to it"
            if not 0 < len(name) <= _NAME_BYTES_MAX:
                return f"a name must have 1 to {_NAME_BYTES_MAX} bytes, not {len(name)}"
        return None

    def claim_stored(self, name: bytes) -> bool:
        """Takes a name, unless it is used. A race of two reads does no harm."""
        if name in self._names:
            return False
        self._names.add(name)
        return True

    def is_claimed(self, name: bytes) -> bool:
        return name in self._names

    def unclaim(self, names: Sequence[bytes]) -> None:
        self._names.difference_update(names)

    def begin(self, kind: CallKind) -> Advice | None:
        """Admits a call that is no read, or returns what the handler should do instead."""
        if self.running is None or self.running == kind == "spawn":
            self.running = kind
            self._count += 1
            return None
        if self.running != "step" and "wait" in (self.running, kind):
            return "deadline"
        return "parallel" if "step" in (self.running, kind) else "join"

    def end(self) -> None:
        self._count -= 1
        if not self._count:
            self.running = None

    def at_return(self) -> Advice | None:
        """A handler that returns during a wait has let the wait race against something else."""
        return "deadline" if self.running == "wait" else None
