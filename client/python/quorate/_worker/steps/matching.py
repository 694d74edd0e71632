"""Gives each body of a repeated `spawn_many` its own child, also in another order."""

import itertools
from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from zlib import crc32

from ..._arguments import shown
from ..._errors import UsageError
from ..._tasks.marks import without_marks
from .cache import Entry

_CHANGED = "the bodies of spawn_many(%r) differ from those of an earlier delivery; compute the list in a step"


def names_for(
    prefix: bytes,
    by_position: list[bytes],
    bodies: list[bytes],
    children: Mapping[bytes, Entry],
    is_of_other_call: Callable[[bytes], bool],
) -> list[bytes]:
    stored = [children[name].body_crc if name in children else -1 for name in by_position]
    if None in stored or set(stored) <= {-1} or stored == list(map(crc32, bodies)):
        return by_position
    # A crash can leave gaps in the numbers.
    numbered = ((name, *name.rpartition(b" ")) for name in children if not is_of_other_call(name))
    own = sorted(
        (int(number), name) for name, head, _, number in numbered if head == prefix and number.isdigit()
    )
    unmatched = {name: children[name].body_crc for _, name in own}
    known = set(unmatched.values())
    # Other libraries, and those up to 0.8.0, store a body without the marks of its unset fields.
    crcs = [crc32(body) if crc32(body) in known else crc32(without_marks(body)) for body in bodies]
    if None in known or known.isdisjoint(crcs):
        return by_position
    names = {at: name for at, name in enumerate(by_position) if unmatched.get(name) == crcs[at]}
    in_place, by_crc = set(names.values()), defaultdict[int | None, deque[bytes]](deque)
    for name, crc in unmatched.items():
        if name not in in_place:
            by_crc[crc].append(name)
    moved = {at: by_crc[crc].popleft() for at, crc in enumerate(crcs) if at not in names and by_crc[crc]}
    names |= moved
    is_ambiguous = moved and len(set(bodies)) > len(set(crcs))
    if is_ambiguous or (len(names) < len(bodies) and any(by_crc.values())):
        raise UsageError(_CHANGED % shown(prefix))
    all_names = (b"%s %d" % (prefix, number) for number in itertools.count())
    unused = (name for name in all_names if name not in children and not is_of_other_call(name))
    return [names.get(at) or next(unused) for at in range(len(bodies))]
