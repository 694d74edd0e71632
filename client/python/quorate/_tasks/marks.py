"""Keeps the unset fields of Pydantic models unset, although their values are stored.

A tab between a key and its colon *marks* the field as unset. To any other reader, that is
white space. A header would not do, because steps, results and messages have none.
"""

import json
import re
from collections.abc import Iterator
from typing import Any

from .compare import is_model, parts_of

# A string of JSON cannot contain a tab, so this occurs only after a key.
_MARK = b'"\t:'
# A marked key is read with this at its end.
_SUFFIX = "\0unset"
_STRING = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*":?')


def with_marks(value: object, text: bytes) -> bytes:
    """`text` is the compact JSON of the value."""
    document = json.loads(text)
    fields = _fields(value, document)
    unset = {(id(part), key) for model, name, part, key in fields if name not in model.model_fields_set}
    if not unset:
        return text
    keys = _keys(document)

    def marked(string: re.Match[bytes]) -> bytes:
        return string[0][:-2] + _MARK if string[0].endswith(b":") and next(keys, None) in unset else string[0]

    return _STRING.sub(marked, text)


def without_marks(text: bytes) -> bytes:
    return text.replace(_MARK, b'":')


def apply_marks(value: object, text: bytes) -> None:
    if _MARK in text:
        document = json.loads(text.replace(_MARK, json.dumps(_SUFFIX)[1:].encode() + b":"))
        for model, name, _, key in _fields(value, document):
            if key.endswith(_SUFFIX):
                model.model_fields_set.discard(name)


def _fields(value: Any, document: Any) -> Iterator[tuple[Any, str, dict[str, Any], str]]:
    """Yields each model with the name of a field, and with the object and key that store this."""
    if not isinstance(document, dict | list):
        return
    if getattr(value, "__pydantic_root_model__", False):
        yield from _fields(value.root, document)
        return
    parts = parts_of(value) or {}
    if isinstance(document, list) or (isinstance(value, dict) and not parts.keys() <= document.keys()):
        items = document if isinstance(document, list) else document.values()
        for part, item in zip(parts.values(), items, strict=False) if len(parts) == len(items) else ():
            yield from _fields(part, item)
        return
    keys = {key.removesuffix(_SUFFIX): key for key in document}
    fields = type(value).model_fields if is_model(value) else {}
    for name, part in parts.items():
        field = fields.get(name)
        key = (field and keys.get(field.serialization_alias)) or keys.get(name)
        if key is not None:
            if field:
                yield value, name, document, key
            yield from _fields(part, document[key])


def _keys(document: Any) -> Iterator[tuple[int, str]]:
    """Yields each key with its object, in the order of the text."""
    if isinstance(document, dict):
        for key, item in document.items():
            yield id(document), key
            yield from _keys(item)
    elif isinstance(document, list):
        for item in document:
            yield from _keys(item)
