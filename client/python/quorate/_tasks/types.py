"""Converts values of a declared type to JSON and back. Pydantic does the work."""

import contextlib
import functools
import inspect
import logging
from annotationlib import Format, get_annotations
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from enum import Enum
from types import NoneType, SimpleNamespace
from typing import Any, get_args, get_origin, get_type_hints

from .._errors import UsageError
from .._jobs.format import from_json, to_json
from .._values import InexactValueError, find_change
from .compare import at, difference, is_equal, models_in, parts_of
from .marks import apply_marks, with_marks
from .schema import Facts, Flaw, facts_of
from .unset import find_unread_field, with_needed_fields

# These types behave the same with and without Pydantic, and save the time of its import.
_WITHOUT_PYDANTIC = NoneType, bool, int, float, str, list, dict
_FAULTS_SHOWN_MAX = 5
_NOT_LOADED = (
    "this %s lacks its field %r, so that cannot be stored. After a commit, call session.refresh first"
)

log = logging.getLogger("quorate")
_warned: dict[object, object] = {}


class Codec:
    """Plain JSON. `what` names the value in an error, as in "the body"."""

    def __init__(self, kind: Any) -> None:
        self._kind = kind
        self._name = kind.__name__ if isinstance(kind, type) and not get_args(kind) else str(kind)

    def check_type(self, what: str) -> None:
        """Raises a `TypeError` if no value can be stored, and warns if some valid ones cannot."""

    def encode(self, what: str, value: object) -> bytes:
        """Raises a `TypeError` unless the value would come back equal."""
        try:
            return self._encode(value)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            if self._kind is object:
                advice = "declare its type (for a step, pass returns=TYPE)"
                raise InexactValueError(f"{what} is not plain JSON: {error}; {advice}") from None
            raise InexactValueError(f"{what} contains no valid {self._name}: {_describe(error)}") from None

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
        is_subclass = self._kind not in (object, type(value)) and self._kind is _base_of(value)
        text = to_json(value if is_subclass else self._checked(value))
        if change := find_change(value):
            # An enum may lose its class only where the declared type says so.
            other = None if is_subclass and isinstance(value, Enum) else find_change(_as_base(value))
            if other or not is_equal(value, from_json(text)):
                raise TypeError((other or change).describe())
        return text

    def _decode(self, text: bytes) -> Any:
        return self._checked(from_json(text))

    def _checked(self, value: object) -> object:
        if self._kind is float and type(value) is int and float(value) == value:
            return float(value)
        if self._kind not in (object, type(value)):
            raise TypeError(f"expected {self._name}, got {type(value).__name__}")
        return value


class _PydanticCodec(Codec):
    def __init__(self, kind: Any, exclude_unset: bool | None) -> None:
        import pydantic

        super().__init__(kind)
        self._adapter = pydantic.TypeAdapter(kind)
        self._exclude_unset = exclude_unset

    @functools.cached_property
    def _facts(self) -> Facts:
        """Is read at the first use, because a type may name a class that is defined after it."""
        try:
            # Pydantic completes the type, or raises. The text is not JSON, so no validator runs.
            with contextlib.suppress(ValueError):
                self._adapter.validate_json(b"")
            return facts_of(self._adapter.core_schema)
        except Exception as error:  # Its class depends on the version of Pydantic.
            advice = "import the classes of all its fields at run time, not under TYPE_CHECKING"
            raise TypeError(f"it cannot be stored as {self._name}; {advice}: {error}") from None

    def check_type(self, what: str) -> None:
        try:
            flaw = self._facts.flaw
        except TypeError as error:
            # The function may still complete the type, for example with an import.
            flaw = Flaw(str(error), affects_all_values=False)
        if flaw and flaw.affects_all_values:
            raise InexactValueError(
                f"{what} cannot be stored as {self._name}, regardless of its value: {flaw.text}"
            )
        # Of several threads, only one stores its mark.
        if flaw and _warned.setdefault((self._name, flaw), mark := object()) is mark:
            log.warning("%s may make its job a dead letter: %s", what, flaw.text)

    def _encode(self, value: object) -> bytes:
        if isinstance(value, Iterator) and type(value).__eq__ is object.__eq__ and parts_of(value) is None:
            raise TypeError(f"a {type(value).__name__} can be read only once; convert it to a list")
        if self._facts.has_database_rows:
            _refuse_expired_rows(value)
        stored = value
        if self._exclude_unset:
            stored = with_needed_fields(value, self._facts.discriminators)
        try:
            return self._dump(value, stored, by_alias=True)
        except TypeError, ValueError:
            # A model cannot read its own `serialization_alias`.
            with contextlib.suppress(TypeError, ValueError):
                return self._dump(value, stored, by_alias=False)
            raise

    def _dump(self, value: object, stored: object, *, by_alias: bool) -> bytes:
        text = self._adapter.dump_json(
            stored,
            by_alias=by_alias,
            exclude_unset=bool(self._exclude_unset),
            round_trip=True,
            warnings=False,
        )
        # Pydantic does not check the fields of an existing object, so the JSON is read back.
        back = self._adapter.validate_json(text)
        if change := difference(value, back):
            raise TypeError(change)
        may_lose_fields = self._exclude_unset or (
            self._exclude_unset is None and self._facts.has_one_way_aliases
        )
        if may_lose_fields and (change := find_unread_field(stored, back)):
            raise TypeError(change)
        return (
            with_marks(value, text) if self._exclude_unset is None and self._facts.has_unset_fields else text
        )

    def _decode(self, text: bytes) -> Any:
        value = self._adapter.validate_json(text)
        if self._exclude_unset is not False:
            apply_marks(value, text)
        return value


PLAIN = Codec(object)


def codec_of(kind: Any, exclude_unset: bool | None = None) -> Codec:
    try:
        hash(kind)
    except TypeError:
        return _new_codec(kind, exclude_unset)
    # Two unions with another order are equal, but can read the same JSON differently.
    return _cached_codec(kind, exclude_unset, repr(kind))


def codec_of_result(function: Callable[..., object], exclude_unset: bool | None) -> Codec:
    """Uses the annotation of a function's result."""
    while isinstance(function, functools.partial):
        function = function.func
    try:
        # The annotations of the parameters may name types that only a type checker imports.
        annotations = get_annotations(function, format=Format.FORWARDREF)
        if "return" not in annotations:
            return PLAIN
        result = SimpleNamespace(__annotations__={"return": annotations["return"]})
        names = getattr(inspect.unwrap(function), "__globals__", {})
        kind = get_type_hints(result, names, include_extras=True)["return"]
    except NameError as error:
        raise UsageError(
            f"cannot read the annotation of the step's function: {error}; pass returns="
        ) from None
    return codec_of(get_args(kind)[-1] if get_origin(kind) in (Awaitable, Coroutine) else kind, exclude_unset)


@functools.lru_cache(1024)
def _cached_codec(kind: Any, exclude_unset: bool | None, _spelling: str) -> Codec:
    return _new_codec(kind, exclude_unset)


def _new_codec(kind: Any, exclude_unset: bool | None) -> Codec:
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
    return _PydanticCodec(kind, exclude_unset)


def _describe(error: Exception) -> str:
    """Puts Pydantic's faults on one line, because the first line of a reason is its summary."""
    if not callable(faults := getattr(error, "errors", None)):
        return str(error)
    return "; ".join(at(fault["loc"], fault["msg"]) for fault in faults()[:_FAULTS_SHOWN_MAX])


def _base_of(value: object) -> type | None:
    return next((base for base in _WITHOUT_PYDANTIC if isinstance(value, base)), None)


def _as_base(value: Any) -> Any:
    """Replaces the subclasses of JSON's types, such as Django's `SafeString`, except enums."""
    if isinstance(value, dict):
        return {_as_base(key): _as_base(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_as_base(item) for item in value]
    if _base_of(value) in (None, type(value)) or isinstance(value, Enum):
        return value
    return from_json(to_json(value))


def _refuse_expired_rows(value: object) -> None:
    for model in models_in(value):
        if missing := type(model).model_fields.keys() - vars(model).keys():
            raise TypeError(_NOT_LOADED % (type(model).__name__, min(missing)))
