"""The cluster's limits for the entries of a job. It does no I/O.

The cluster checks one child at a time. Without this check, the children before the limit would run
although their parent dies.
"""

from ..._arguments import shown
from .cache import Entries

_ENTRIES_MAX = 10_000
_ENTRIES_BYTES_MAX = _BODY_BYTES_MAX = 8 << 20
# Each child reserves this room for the reason of its failure.
_CHILD_BYTES_MIN = 256


def exceeded_limit(stored: Entries, spawned: set[bytes], new: dict[bytes, list[bytes]]) -> str | None:
    """`new` has the PUB of each new child. `spawned` names all children of this delivery."""
    for name, (_, _, body, *_) in new.items():
        if len(body) > _BODY_BYTES_MAX:
            return f"the body of {shown(name)!r} has {len(body)} bytes, but may have only 8 MiB"
    # Another thread may add entries meanwhile.
    steps, signals, children = stored.steps.copy(), stored.signals.copy(), stored.children.copy()
    receives, messages = stored.receives.copy(), stored.messages.copy()
    unlisted = spawned.difference(children)
    names = [*steps, *signals, *children, *receives, *messages, *unlisted]
    if len(names) > _ENTRIES_MAX:
        return (
            f"a job can have at most {_ENTRIES_MAX} steps, signals and children, "
            f"and this one would have {len(names)}; give a part of the work to children"
        )
    size = sum(map(len, names)) + sum(map(len, steps.values())) + len(unlisted) * _CHILD_BYTES_MIN
    # The values of messages are left out: a receive may have taken them since they were listed.
    size += sum(len(wait.value or b"") for wait in (*signals.values(), *receives.values()))
    size += sum(max(len(child.value or b""), _CHILD_BYTES_MIN) for child in children.values())
    if size > _ENTRIES_BYTES_MAX:
        return (
            f"a job can have at most {_ENTRIES_BYTES_MAX} bytes in its steps, signals and children, "
            f"and this one would have {size}; keep large values elsewhere"
        )
    return None
