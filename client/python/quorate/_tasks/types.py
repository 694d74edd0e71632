"""Converts values of a declared type to JSON and back. Pydantic does the work."""

import contextlib
import dataclasses
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from datetime import datetime
from types import NoneType, SimpleNamespace
from typing import Any, get_args, get_origin, get_type_hints

from .._errors import UsageError
from .._jobs.format import from_json, to_json
from .._values import InexactValueError, find_change

# These types behave the same with and without Pydantic, and save the time of its import.
_WITHOUT_PYDANTIC = NoneType, bool, int, float, str, list, dict
_FAULTS_SHOWN_MAX = 5


class Codec:
    """Plain JSON. `what` names the value in an error, as in "the body"."""

    def __init__(self, kind: Any) -> None:
        self._kind = kind
        self._name = kind.__name__ if isinstance(kind, type) and not get_args(kind) else str(kind)

    def encode(self, what: str, value: object) -> bytes:
        """Raises a `TypeError` unless the value would come back equal."""
        try:
            return self._encode(value)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            if self._kind is object:
                advice = "declare its type, for a step with returns="
                raise InexactValueError(f"{what} is not plain JSON: {error}; {advice}") from None
            raise InexactValueError(f"{what} is no valid {self._name}: {_describe(error)}") from None

    def decode(self, what: str, text: bytes) -> Any:
        try:
            return self._decode(text)
        except Exception as error:  # A validator of the application can raise anything.
            raise UsageError(f"{what} cannot be read as {self._name}: {_describe(error)}") from None

    def to_stored(self, what: str, value: object) -> bytes:
        return b"json:" + self.encode(what, value)

    def from_stored(self, what: str, stored: bytes) -> Any:
        return self.decode(what, stored.removeprefix(b"json:"))

    def _encode(self, value: object) -> bytes:
        text = to_json(self._checked(value))
        if change := find_change(value):
            raise TypeError(change.describe())
        return text

    def _decode(self, text: bytes) -> Any:
        return self._checked(from_json(text))

    def _checked(self, value: object) -> object:
        if self._kind is float and type(value) is int and float(value) == value:
            return float(value)
        if self._kind not in (object, type(value)):
            raise TypeError(f"it is a {type(value).__name__}")
        return value


class _PydanticCodec(Codec):
    def __init__(self, kind: Any) -> None:
        import pydantic

        super().__init__(kind)
        self._adapter = pydantic.TypeAdapter(kind)

    def _encode(self, value: object) -> bytes:
        try:
            return self._dump(value, by_alias=True)
        except (TypeError, ValueError):
            # A model cannot read its own `serialization_alias`.
            with contextlib.suppress(TypeError, ValueError):
                return self._dump(value, by_alias=False)
            raise

    def _dump(self, value: object, *, by_alias: bool) -> bytes:
        # Pydantic does not check the fields of an existing object, so the JSON is read back.
        text = self._adapter.dump_json(value, by_alias=by_alias, round_trip=True, warnings=False)
        back = self._adapter.validate_json(text)
        if back != value and (difference := _difference(value, back, ())):
            raise TypeError(difference)
        return text

    def _decode(self, text: bytes) -> Any:
        return self._adapter.validate_json(text)


PLAIN = Codec(object)


def codec_of(kind: Any) -> Codec:
    try:
        hash(kind)
    except TypeError:
        return _new_codec(kind)
    # Two unions with another order are equal, but can read the same JSON differently.
    return _cached_codec(kind, get_args(kind))


def codec_of_result(function: Callable[..., object]) -> Codec:
    """Uses the annotation of a function's result."""
    while isinstance(function, functools.partial):
        function = function.func
    try:
        if "return" not in (annotations := getattr(function, "__annotations__", {})):
            return PLAIN
        # The annotations of the parameters may name types that only a type checker imports.
        result = SimpleNamespace(__annotations__={"return": annotations["return"]})
        names = getattr(inspect.unwrap(function), "__globals__", {})
        kind = get_type_hints(result, names, include_extras=True)["return"]
    except NameError as error:
        raise UsageError(
            f"cannot read the annotation of the step's function: {error}; pass returns="
        ) from None
    return codec_of(get_args(kind)[-1] if get_origin(kind) in (Awaitable, Coroutine) else kind)


@functools.lru_cache(1024)
def _cached_codec(kind: Any, _arguments: object) -> Codec:
    return _new_codec(kind)


def _new_codec(kind: Any) -> Codec:
    if kind is Any or kind is object:
        return PLAIN
    kind = NoneType if kind is None else kind
    if kind in _WITHOUT_PYDANTIC:
        return Codec(kind)
    try:
        from pydantic import TypeAdapter  # noqa: F401
    except ImportError:
        raise UsageError(f"the type {kind} needs Pydantic 2; install quorate[pydantic]") from None
    if isinstance(kind, str):
        raise TypeError(f"pass the type itself, not its name {kind!r}")
    return _PydanticCodec(kind)


def _describe(error: Exception) -> str:
    """Puts Pydantic's faults on one line, because the first line of a reason is its summary."""
    if not callable(faults := getattr(error, "errors", None)):
        return str(error)
    return "; ".join(_at(fault["loc"], fault["msg"]) for fault in faults()[:_FAULTS_SHOWN_MAX])


def _at(path: tuple[object, ...], text: str) -> str:
    return f"{'.'.join(map(str, path))}: {text}" if path else text


def _difference(value: Any, back: Any, path: tuple[object, ...]) -> str | None:
    """Finds the field that has changed. There is none if a class only lacks `__eq__`."""
    # In the hour that daylight saving time repeats, equal times of two zones compare as different.
    if value == back or (type(value) is type(back) is datetime and value.isoformat() == back.isoformat()):
        return None
    if type(value) is not type(back):
        return _at(path, f"a {type(value).__name__} would come back as a {type(back).__name__}")
    parts, parts_back = _parts(value), _parts(back)
    if parts is None or parts_back is None or parts.keys() != parts_back.keys():
        return _at(path, f"this {type(value).__name__} would not come back equal")
    return next(filter(None, (_difference(parts[key], parts_back[key], (*path, key)) for key in parts)), None)


def _parts(value: Any) -> dict[Any, Any] | None:
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return dict(value) if isinstance(value, dict) or hasattr(type(value), "model_fields") else None
