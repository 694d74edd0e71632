"""Finds the values that JSON would change, and warns of them or refuses them."""

import logging
import re
from collections.abc import Iterable
from itertools import chain
from typing import Any, Literal, NamedTuple

from ._arguments import shown

Use = Literal["body", "step", "signal", "result", "progress"]

# Only these types come back equal, and lists, and dicts whose keys are text. A subclass does not.
_SCALARS = frozenset({type(None), bool, int, float})
# JSON joins the two halves into one character.
_SURROGATE_PAIR = re.compile("[\ud800-\udbff][\udc00-\udfff]")
_PLAIN_TYPES = _SCALARS | {str, list, dict}
# From this length on, a check of all items together is quicker than a loop.
_LONG = 16
_SPLIT_TEXT = "str with a split surrogate pair"
_PATH_CHARACTERS_MAX = 200
_SUBJECTS = {
    "body": "the body",
    "step": "the value of the step",
    "signal": "the value of the signal",
    "result": "the result",
    "progress": "the progress",
}

log = logging.getLogger("quorate")


class InexactValueError(TypeError):
    """A value would not come back equal."""


class Change(NamedTuple):
    """The first part of a value that would come back as something else."""

    kind: str
    path: tuple[object, ...] = ()

    def describe(self) -> str:
        path = "".join(f"[{key!r}]" for key in self.path)[:_PATH_CHARACTERS_MAX]
        return f"it has a {self.kind} at {path}" if path else f"it is a {self.kind}"


def find_change(value: Any) -> Change | None:
    """The value must have been encoded without an error, because a cycle would never end here."""
    kind = type(value)
    if kind is list or kind is dict:
        return _find_within(value)
    if kind is str:
        return Change(_SPLIT_TEXT) if _is_split(value) else None
    if kind in _SCALARS or kind is bytes or (kind in (bytearray, memoryview) and value == bytes(value)):
        return None
    return Change(kind.__name__)


def _find_within(whole: list[Any] | dict[Any, Any]) -> Change | None:
    pending: list[tuple[Any, tuple[object, ...]]] = [(whole, ())]
    may_skip = True
    for container, path in pending:
        # After a fault, the loop only has to find its path.
        if may_skip and len(container) >= _LONG:
            may_skip = _is_plain(container)
            if may_skip:
                continue
        items: Iterable[tuple[Any, Any]] = enumerate(container)
        if type(container) is dict:
            items = container.items()
            for key in container:
                if type(key) is not str:
                    return Change(f"dict with a key of type {type(key).__name__}", path)
                if not key.isascii() and _is_split(key):
                    return Change(_SPLIT_TEXT, (*path, key))
        for key, item in items:
            kind = type(item)
            if kind is str:
                if not item.isascii() and _is_split(item):
                    return Change(_SPLIT_TEXT, (*path, key))
            elif kind is list or kind is dict:
                pending.append((item, (*path, key)))
            elif kind not in _SCALARS:
                return Change(kind.__name__, (*path, key))
    return None


def _is_plain(container: object) -> bool:
    """Checks one depth at a time, mostly in loops of C. In doubt, it returns False."""
    level: list[Any] = [container]
    while level:
        kinds = set(map(type, level))
        if not kinds <= _PLAIN_TYPES:
            return False
        texts, lists, dicts = (_of_type(kind, level, kinds) for kind in (str, list, dict))
        keys = list(chain.from_iterable(dicts))
        if not set(map(type, keys)) <= {str} or _is_split("".join(keys)) or _is_split("".join(texts)):
            return False
        level = [*chain.from_iterable(lists), *chain.from_iterable(map(dict.values, dicts))]
    return True


def _of_type(kind: type, items: list[Any], kinds: set[type]) -> list[Any]:
    """`kinds` has the types of all items."""
    if kind not in kinds:
        return []
    return items if len(kinds) == 1 else [item for item in items if type(item) is kind]


def _is_split(text: str) -> bool:
    return not text.isascii() and _SURROGATE_PAIR.search(text) is not None


class ValuePolicy:
    """What one client does about a value that would not come back equal."""

    def __init__(self, *, refuses: bool) -> None:
        self._refuses = refuses
        self._warned: dict[tuple[Use, str], object] = {}

    def check(self, use: Use, value: object, name: bytes | None = None) -> None:
        if change := find_change(value):
            self.apply(use, change, name)

    def apply(self, use: Use, change: Change, name: bytes | None = None) -> None:
        subject = _SUBJECTS[use] if name is None else f"{_SUBJECTS[use]} {shown(name)!r}"
        advice = f"{change.describe()}. Convert it to plain JSON"
        if self._refuses:
            raise InexactValueError(f"{subject} would not come back equal: {advice}")
        # Of several threads, only one stores its mark.
        if self._warned.setdefault((use, change.kind), mark := object()) is mark:
            text = "%s will not come back equal: %s; without exact_values=False, such a value is refused"
            log.warning(text, subject, advice)


EXACT = ValuePolicy(refuses=True)
