"""Keeps the unset fields of Pydantic models unset, although their values are stored.

A tab between a key and its colon *marks* the field as unset. To any other reader, that is
white space. A header would not do, because steps, results and messages have none.
"""

import functools
import json
import re
from collections.abc import Collection, Iterator
from itertools import chain
from typing import Any, NamedTuple

from .compare import parts_of

_KEY_END = b'":'
# A string of JSON cannot contain a tab, so this occurs only after a key.
_MARK = b'"\t:'
# A marked key is read with this at its end.
_SUFFIX = "\0unset"
_STRING = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*":?')
_CONTAINERS = dict, list


class _Layout(NamedTuple):
    """Where an object of JSON stores the parts of a value. The items of a list mostly share one."""

    keys: dict[str, str]
    """The key of each part, by its name."""
    fields: frozenset[str]
    """The names of those parts that are fields of a model."""
    marked: frozenset[str]


def with_marks(value: object, text: bytes) -> bytes:
    """`text` is the compact JSON of the value."""
    document = json.loads(text)
    unset = {
        id(part): [layout.keys[name] for name in names]
        for model, part, layout in _models(value, document)
        if (names := layout.fields - model.model_fields_set)
    }
    if not unset:
        return text
    ends: list[bytes] = []
    _add_key_ends(document, unset, ends)
    pieces = text.split(_KEY_END)
    # Only a short cut, for a text in which no string looks like the end of a key.
    if len(pieces) == len(ends) + 1:
        return b"".join(chain.from_iterable(zip(pieces, [*ends, b""], strict=True)))
    rest = iter(ends)

    def marked(string: re.Match[bytes]) -> bytes:
        return string[0][:-2] + next(rest, _KEY_END) if string[0].endswith(b":") else string[0]

    return _STRING.sub(marked, text)


def without_marks(text: bytes) -> bytes:
    return text.replace(_MARK, _KEY_END)


def apply_marks(value: object, text: bytes) -> None:
    if b"\t" in text and _MARK in text:
        document = json.loads(text.replace(_MARK, json.dumps(_SUFFIX)[1:].encode() + b":"))
        for model, _, layout in _models(value, document):
            model.model_fields_set.difference_update(layout.marked)


def _models(whole: object, whole_document: object) -> Iterator[tuple[Any, dict[str, Any], _Layout]]:
    """Yields each model with the object that stores it."""
    layouts: dict[tuple[object, ...], _Layout] = {}
    pending: list[tuple[Any, Any]] = [(whole, whole_document)] if type(whole_document) in _CONTAINERS else []
    for value, document in pending:
        kind: Any = type(value)
        aliases = _aliases_of(kind)
        # Only a short cut, for a model that has nothing but its fields.
        if (
            aliases
            and vars(value).keys() == aliases.keys()
            and not getattr(value, "__pydantic_extra__", None)
        ):
            parts = vars(value)
        elif getattr(value, "__pydantic_root_model__", False):
            pending.append((value.root, document))
            continue
        else:
            parts = parts_of(value) or {}
        if type(document) is list or (isinstance(value, dict) and not parts.keys() <= document.keys()):
            pending += _pairs_by_position(parts.values(), document)
            continue
        shape = kind, tuple(parts), tuple(document)
        layout = layouts.get(shape) or layouts.setdefault(shape, _layout_of(parts, aliases, document))
        if layout.fields:
            yield value, document, layout
        for name, key in layout.keys.items():
            if type(document[key]) in _CONTAINERS:
                pending.append((parts[name], document[key]))


def _pairs_by_position(parts: Collection[Any], document: Any) -> list[tuple[Any, Any]]:
    items = document if type(document) is list else document.values()
    pairs = zip(parts, items, strict=True) if len(parts) == len(items) else ()
    return [pair for pair in pairs if type(pair[1]) in _CONTAINERS]


@functools.lru_cache(1024)
def _aliases_of(kind: Any) -> dict[str, str | None]:
    """Returns the fields of a model. Pydantic needs microseconds for each answer."""
    if getattr(kind, "__pydantic_root_model__", False):
        return {}
    return {name: field.serialization_alias for name, field in getattr(kind, "model_fields", {}).items()}


def _layout_of(parts: dict[Any, Any], aliases: dict[str, str | None], document: dict[str, Any]) -> _Layout:
    stored: dict[str | None, str] = {key.removesuffix(_SUFFIX): key for key in document}
    keys = {}
    for name in parts:
        key = stored.get(aliases.get(name)) or stored.get(name)
        if key is not None:
            keys[name] = key
    names = frozenset(keys.keys() & aliases.keys())
    return _Layout(keys, names, frozenset(name for name in names if keys[name].endswith(_SUFFIX)))


def _add_key_ends(document: Any, unset: dict[int, list[str]], ends: list[bytes]) -> None:
    """Adds what must follow each key, in the order of the text."""
    if type(document) is list:
        for item in document:
            if type(item) in _CONTAINERS:
                _add_key_ends(item, unset, ends)
        return
    marked = unset.get(id(document), ())
    for key, item in document.items():
        ends.append(_MARK if key in marked else _KEY_END)
        if type(item) in _CONTAINERS:
            _add_key_ends(item, unset, ends)
