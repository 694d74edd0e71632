"""Compares a value with what a reader gets from its JSON."""

import dataclasses
from collections import deque
from collections.abc import Iterator
from datetime import datetime
from typing import Any

Path = tuple[object, ...]


def at(path: Path, text: str) -> str:
    return f"{'.'.join(map(str, path))}: {text}" if path else text


def is_model(value: object) -> bool:
    return hasattr(type(value), "model_fields")


def is_equal(value: object, other: object) -> bool:
    try:
        return bool(value == other)
    except ValueError:  # The comparison of two NumPy arrays has no truth value.
        return False


def difference(value: Any, back: Any, path: Path = ()) -> str | None:
    """Finds the field that has changed. There is none if a class only lacks `__eq__`."""
    if is_equal(value, back):
        return None
    if type(value) is not type(back):
        return at(path, f"a {type(value).__name__} would come back as a {type(back).__name__}")
    # In the hour that daylight saving time repeats, equal times of two zones compare as different.
    if type(value) is datetime and value.isoformat() == back.isoformat():
        return None
    if hasattr(value, "tolist") and value.tolist() == back.tolist():
        return None
    parts, parts_back = parts_of(value), parts_of(back)
    if parts is None or parts_back is None or parts.keys() != parts_back.keys():
        return at(path, f"this {type(value).__name__} would not come back equal")
    return next(filter(None, (difference(parts[key], parts_back[key], (*path, key)) for key in parts)), None)


def parts_of(value: Any) -> dict[Any, Any] | None:
    if isinstance(value, list | tuple | deque):
        return dict(enumerate(value))
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if is_model(value):
        # `dict(value)` fails for a model with its own `__iter__`, or with a field named `keys`.
        fields = {name: part for name, part in vars(value).items() if not name.startswith("_")}
        return fields | (getattr(value, "__pydantic_extra__", None) or {})
    return value if isinstance(value, dict) else None


def models_in(value: object) -> Iterator[Any]:
    # A field that is not stored may close a cycle.
    pending, seen = [value], set()
    for part in pending:
        if part is None or isinstance(part, str | int | float) or id(part) in seen:
            continue
        seen.add(id(part))
        if is_model(part):
            yield part
        pending += part if isinstance(part, set | frozenset) else (parts_of(part) or {}).values()
