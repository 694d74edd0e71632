"""Converts the arguments of calls into the words of commands."""

import enum
import math
import time
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import AnyStr, Literal, Protocol, TypeAlias

from ._errors import UsageError

Name: TypeAlias = str | bytes
"""The name of a key, lock, topic or group. Text is stored as UTF-8."""

Value: TypeAlias = str | bytes | bytearray | memoryview | int | float
"""A value or the body of a message. Text is stored as UTF-8, and a number in decimal digits."""

Duration: TypeAlias = float | timedelta
"""A length of time. A number means seconds."""

_DAY = 86_400


class Omitted(enum.Enum):
    """The default of a condition, for which None must not mean "no condition"."""

    OMITTED = enum.auto()

    def __repr__(self) -> str:
        return "..."


OMITTED = Omitted.OMITTED


class Fence(Protocol):
    """Guards a write: a held lock, or any other object with the name and the token of one."""

    @property
    def name(self) -> Name:
        """The name of the lock."""

    @property
    def token(self) -> int:
        """The fencing token."""


def word(value: Value) -> bytes:
    if type(value) is bytes:
        return value
    if isinstance(value, str):
        try:
            return value.encode()
        except UnicodeEncodeError:
            advice = "pass bytes, such as name.encode(errors='surrogateescape') for a name from a reply"
            raise UsageError(f"the text has a surrogate, which UTF-8 cannot store; {advice}") from None
    if isinstance(value, int) and not isinstance(value, bool):
        return b"%d" % value
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, float):
        return float.__repr__(value).encode()
    advice = getattr(type(value), "_advice_for_word", "serialize it first")
    raise TypeError(f"expected str, bytes or a number, not {type(value).__name__}; {advice}")


def count_word(what: str, count: int) -> bytes:
    if isinstance(count, bool) or not isinstance(count, int):
        raise TypeError(f"{what} must be an int, not {type(count).__name__}")
    if count < 1:
        raise UsageError(f"{what} must be 1 or more, not {count}")
    return b"%d" % count


def list_words(what: str, values: Iterable[Value]) -> list[bytes]:
    if isinstance(values, str | bytes | bytearray | memoryview):
        raise TypeError(f"{what} must be a list or another iterable, not a single {type(values).__name__}")
    return [word(value) for value in values]


def pair_words(what: str, pairs: Mapping[AnyStr, Value]) -> list[bytes]:
    if not isinstance(pairs, Mapping):
        raise TypeError(f"{what} must be a dict or another mapping, not {type(pairs).__name__}")
    return [word(part) for pair in pairs.items() for part in pair]


def shown(name: bytes) -> str:
    return name.decode(errors="replace")


def seconds(what: str, duration: Duration) -> float:
    """Checks a time that may be 0 or infinite."""
    value = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise TypeError(f"{what} must be seconds or a timedelta, not {type(value).__name__}")
    if not value >= 0:
        raise UsageError(f"{what} must be 0 seconds or more, not {value}")
    if value > 1e9 and not isinstance(duration, timedelta) and _is_timestamp(value):
        raise UsageError(f"{what} is a length of time in seconds, but {value} is a timestamp; subtract now")
    return value


def _is_timestamp(number: float) -> bool:
    """True for a time in the next year, in seconds or milliseconds. Whole days are a lifetime."""
    is_near = any(-_DAY < number / unit - time.time() < 366 * _DAY for unit in (1, 1000))
    return is_near and number % _DAY != 0


def time_left(duration: Duration) -> Duration:
    """A handler may compute a time from a deadline that has passed. That means now."""
    value = duration.total_seconds() if isinstance(duration, timedelta) else duration
    return 0 if isinstance(value, int | float) and -math.inf < value < 0 else duration


def positive_seconds(what: str, duration: Duration) -> float:
    value = seconds(what, duration)
    if not 0 < value < math.inf:
        raise UsageError(f"{what} must be a finite time above 0 seconds, not {value}")
    return value


def millis(what: str, duration: Duration) -> bytes:
    """Rounds up, so that a short time does not become 0."""
    value = seconds(what, duration) * 1000
    if value == math.inf:
        raise UsageError(f"{what} must be finite")
    return b"%d" % math.ceil(round(value, 6))


def option(name: bytes, value: Value | None) -> list[bytes]:
    return [] if value is None else [name, word(value)]


def tenant_option(tenant: Value | Omitted) -> list[bytes]:
    if tenant is None:
        raise TypeError("tenant is None; to act on all tenants, omit it")
    return [] if tenant is OMITTED else option(b"TENANT", tenant)


def time_option(name: bytes, what: str, duration: Duration | None) -> list[bytes]:
    return [] if duration is None else [name, millis(what, duration)]


def date_option(name: bytes, date: datetime | None) -> list[bytes]:
    if date is None:
        return []
    what = name.decode().lower()
    if not isinstance(date, datetime):
        raise TypeError(f"{what} must be a datetime, not {type(date).__name__}")
    if date.utcoffset() is None:
        raise UsageError(f"{what} needs a time zone, for example datetime.now(timezone.utc)")
    return [name, word(max(math.ceil(round(date.timestamp() * 1000, 3)), 0))]


def set_words(
    key: Name,
    value: Value,
    ttl: Duration | None,
    keep_ttl: bool,
    if_absent: bool,
    if_version: int | Omitted,
    if_value: Value | Omitted | None,
) -> list[bytes]:
    if if_version is None:
        raise TypeError("if_version must be an int, not None; a missing key has the version 0")
    words = [b"SET", word(key), word(value), *time_option(b"PX", "ttl", ttl)]
    if words[3:] == [b"PX", b"0"]:
        raise UsageError("ttl must be above 0; omit it for a key that does not expire")
    if if_version is not OMITTED:
        words += option(b"IFVER", if_version)
    if if_value is not OMITTED:
        words += option(b"IFEQ", if_value)
    return words + [b"NX"] * (if_absent or if_value is None) + [b"KEEPTTL"] * keep_ttl


def limit_option(name: bytes, limit: int | None) -> list[bytes]:
    return option(name, "OFF" if limit is False else limit)


def lifetime_option(name: bytes, what: str, duration: Duration | Literal[False] | None) -> list[bytes]:
    if duration is None or duration is False:
        return limit_option(name, duration)
    return [name, millis(what, positive_seconds(what, duration))]


def count_and_time_option(
    name: bytes, unit: str, setting: tuple[int, Duration] | Literal[False] | None
) -> list[bytes]:
    """Returns RATE or HISTORY. `unit` says what the number counts."""
    if setting is None or setting is False:
        return limit_option(name, setting)
    what = name.decode().lower()
    if not isinstance(setting, tuple | list) or len(setting) != 2:
        raise TypeError(f"{what} must be ({unit}, seconds) or False, not {setting!r}")
    return [name, word(setting[0]).removesuffix(b".0"), millis(what, setting[1])]


def rate_option(rate: tuple[int, Duration] | Literal[False] | None) -> list[bytes]:
    return count_and_time_option(b"RATE", "jobs", rate)


def job_flags(*, children: bool, forget_id: bool = False, dead_children: bool = False) -> list[bytes]:
    family = [b"DEADCHILDREN"] if dead_children else [b"CHILDREN"] * children
    return family + [b"FORGET"] * forget_id


def header_options(headers: Mapping[str, Value]) -> list[bytes]:
    return [part for name, value in headers.items() for part in (b"HEADER", word(name), word(value))]


def fence_option(fence: Fence | None) -> list[bytes]:
    if isinstance(fence, str | bytes | int):
        raise TypeError(f"fence must be the lock itself, not its name or token: {fence!r}")
    return [] if fence is None else [b"FENCE", word(fence.name), word(fence.token)]
