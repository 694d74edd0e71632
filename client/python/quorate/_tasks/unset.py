"""Decides which unset fields a task with `exclude_unset` must store all the same.

Invariant: a field is left out only if the reader's default gives it the same value.
"""

import copy
import dataclasses
import functools
from collections import deque
from datetime import timedelta
from decimal import Decimal
from enum import EnumMeta
from typing import Any, Literal, get_args, get_origin

from .compare import Path, at, difference, is_model, parts_of

_CONSTANT_TYPES = str, int, float, bool, bytes, Decimal, timedelta


def with_needed_fields(value: Any, discriminators: set[str]) -> Any:
    """Returns a copy in which the fields that a reader needs count as set."""
    if type(value) in (list, tuple, set, frozenset, deque):
        return type(value)(with_needed_fields(item, discriminators) for item in value)
    parts = parts_of(value)
    if not parts or isinstance(value, type):
        return value
    if is_model(value):
        return _copy_model(value, discriminators)
    parts = {key: with_needed_fields(part, discriminators) for key, part in parts.items()}
    if isinstance(value, tuple):
        return tuple.__new__(type(value), parts.values())
    if dataclasses.is_dataclass(value):
        duplicate = copy.copy(value)
        for name, part in parts.items():
            object.__setattr__(duplicate, name, part)
        return duplicate
    return parts if isinstance(value, dict) else list(parts.values())


def find_unread_field(stored: Any, back: Any, path: Path = ()) -> str | None:
    """A field that is set to its default comes back equal even if the reader ignores its name."""
    parts, parts_back = parts_of(stored) or {}, parts_of(back) or {}
    keys = parts.keys() & parts_back.keys()
    if is_model(stored) and is_model(back):
        fields = type(stored).model_fields
        keys &= {name for name in stored.model_fields_set & fields.keys() if not fields[name].exclude}
        if unread := keys - back.model_fields_set:
            return at((*path, min(unread)), "this field would come back unset; check its alias")
    faults = (find_unread_field(parts[key], parts_back[key], (*path, key)) for key in keys)
    return next(filter(None, faults), None)


def _copy_model(model: Any, discriminators: set[str]) -> Any:
    duplicate = copy.copy(model)
    stored = set(model.model_fields_set)
    for name, field in type(model).model_fields.items():
        if name not in vars(model) or field.exclude:
            continue
        part = vars(model)[name]
        is_needed = name in stored or model.__pydantic_root_model__ or _is_tag(field, name in discriminators)
        if is_needed or not (_is_default(field, part) or _is_converted_default(type(model), name, part)):
            stored.add(name)
            vars(duplicate)[name] = with_needed_fields(part, discriminators)
    object.__setattr__(duplicate, "__pydantic_fields_set__", stored)
    return duplicate


def _is_tag(field: Any, is_discriminator: bool) -> bool:
    if get_origin(field.annotation) is not Literal:
        return False
    return is_discriminator or len(get_args(field.annotation)) == 1


def _is_default(field: Any, value: object) -> bool:
    factory = field.default_factory
    if factory is None:
        return not difference(value, field.default)
    # Two equal results prove nothing: `date.today` gives another one tomorrow.
    if getattr(field, "default_factory_takes_validated_data", False):
        return False
    return (_is_blank(value) or _is_literal(factory)) and not difference(value, factory())


def _is_converted_default(kind: Any, name: str, value: object) -> bool:
    """With `validate_default`, a field holds `Decimal("1")` if its default is `"1"`."""
    from pydantic_core import to_json

    field = kind.model_fields[name]
    if field.default_factory or not (field.validate_default or kind.model_config.get("validate_default")):
        return False
    try:
        return to_json(value) == to_json(_converted_default(kind, name))
    except Exception:  # The type may need the validators or the settings of its model.
        return False


@functools.lru_cache(1024)
def _converted_default(kind: Any, name: str) -> object:
    from pydantic import TypeAdapter

    field = kind.model_fields[name]
    return TypeAdapter(field.annotation).validate_python(field.default)


def _is_blank(value: Any) -> bool:
    if is_model(value):
        fields = type(value).model_fields.items()
        return all(_is_default(field, vars(value).get(name)) for name, field in fields)
    return isinstance(value, list | tuple | set | frozenset | deque | dict) and not value


def _is_literal(factory: object) -> bool:
    """Recognizes a function such as `lambda: ["user"]`, which refers only to constants."""
    code = getattr(factory, "__code__", None)
    if code is None:
        return factory in _CONSTANT_TYPES
    has_inner_code = any(isinstance(constant, type(code)) for constant in code.co_consts)
    variables = set(code.co_names)
    for name in code.co_names:
        referent = getattr(factory, "__globals__", {}).get(name)
        if isinstance(referent, EnumMeta) or any(referent is kind for kind in _CONSTANT_TYPES):
            variables -= {name, *getattr(referent, "__members__", ())}
    return not (variables or code.co_freevars or code.co_varnames or has_inner_code)
