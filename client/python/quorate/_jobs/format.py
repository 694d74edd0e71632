"""The formats of bodies, results, progress and idempotency keys, which all libraries share.

docs/reference/tasks.md describes them.
"""

import hashlib
import json
import logging
import math
from typing import Any, NoReturn

from .._arguments import Duration, millis, positive_seconds, word
from .._errors import TooLargeError, UsageError
from .._protocol.routing import prefix_beside, tag_of, topic_name

RESULT_HEADER = "quorate-result"
IDENTITY_HEADER = "quorate-identity"
SCHEDULED_HEADER = "quorate-scheduled"
OWN_HEADERS = frozenset({IDENTITY_HEADER, SCHEDULED_HEADER})
"""These belong to one job. A copy would give another job its idempotency keys, or its time."""
EVENT_RESULT_BYTES_MAX = 64 << 10
TIMED_OUT = b"timeout:"
"""The value of a signal that ends its wait as a timeout."""
_DEFAULT_LIFETIME_MS = 3_600_000
_LIFETIME_DIGITS_MAX = 15
_KEY_BYTES_MAX = 1024
_ID_MAX = (1 << 63) - 1
_KEY_NAMESPACE = bytes.fromhex("6f1d3c528a474b9e9c152e7a0d5b84f3")

log = logging.getLogger("quorate")


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not allowed in JSON")


def _finite_float(text: str) -> float:
    if math.isinf(number := float(text)):
        raise ValueError(f"the number {text:.40} is out of range; send it as a string")
    return number


_encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_decoder = json.JSONDecoder(parse_constant=_refuse_constant, parse_float=_finite_float)


def to_json(value: object) -> bytes:
    # For a lone surrogate, Python's escape is also that of JSON.
    return _encoder.encode(value).encode(errors="backslashreplace")


def from_json(text: bytes) -> Any:
    return _decoder.decode(text.decode())


def encode_value(value: object) -> bytes:
    if isinstance(value, bytes | bytearray | memoryview):
        return b"bytes:" + bytes(value)
    return b"json:" + to_json(value)


def decode_value(stored: bytes) -> Any:
    if stored.startswith(b"json:"):
        # Only a short cut for JSON without spaces around it: each delivery decodes all its steps.
        try:
            text = stored.decode()
            value, end = _decoder.raw_decode(text, 5)
            if end == len(text):
                return value
        except ValueError:
            pass
    kind, _, rest = stored.partition(b":")
    if kind not in (b"bytes", b"json"):
        advice = "which needs a newer client, or lacks json: or bytes: before it"
        raise UsageError(f"the job's value begins with {stored[:20]!r}, {advice}")
    return rest if kind == b"bytes" else from_json(rest)


def job_id(id: int | str) -> int:
    text = word(id)
    if not (text.isdigit() and len(text) < 20 and int(text) <= _ID_MAX):
        raise UsageError(f"the id of a job is a number that publish or submit has returned, not {id!r:.40}")
    return int(text)


def result_key(topic: bytes, first_id: int) -> bytes:
    return b"%s:result:%d" % (prefix_beside(topic), first_id)


def progress_key(topic: bytes, first_id: int) -> bytes:
    return b"%s:progress:%d" % (prefix_beside(topic), first_id)


def idempotency_key(salt: int, topic: bytes, group: bytes, first_id: int, label: bytes) -> str:
    return uuid_of(word(salt), topic, group, word(first_id), label)


def child_identity(parent_identity: bytes, name: bytes) -> bytes:
    return uuid_of(b"child", parent_identity, name).encode()


def uuid_of(*parts: bytes) -> str:
    """Returns a UUID of version 5. `uuid5` is slower."""
    name = b"".join([b"%d:%s" % (len(part), part) for part in parts])
    text = hashlib.sha1(_KEY_NAMESPACE + name, usedforsecurity=False).hexdigest()
    variant = "89ab"[int(text[16], 16) & 3]
    return f"{text[:8]}-{text[8:12]}-5{text[13:16]}-{variant}{text[17:20]}-{text[20:32]}"


def check_topic(topic: bytes) -> None:
    """Refuses a topic whose jobs could not commit their results."""
    key = progress_key(topic, _ID_MAX)
    if tag_of(key) != tag_of(topic_name(topic)):
        raise UsageError("a topic with results needs a tag such as {shop}, or a name without braces")
    if len(key) > _KEY_BYTES_MAX:
        raise TooLargeError("TOOBIG the keys of the results would be too long; shorten the topic", "TOOBIG")


def lifetime_header(result_ttl: Duration) -> int:
    """A worker would take a longer number for invalid, and keep the result for only an hour."""
    asked_ms = int(millis("result_ttl", positive_seconds("result_ttl", result_ttl)))
    longest_ms = int("9" * _LIFETIME_DIGITS_MAX)
    if asked_ms > longest_ms:
        log.warning("result_ttl is capped at %d s", longest_ms // 1000)
    return min(asked_ms, longest_ms)


def lifetime_ms(headers: dict[str, bytes]) -> int:
    text = headers.get(RESULT_HEADER, b"")
    is_valid = text.isdigit() and len(text) <= _LIFETIME_DIGITS_MAX and int(text) > 0
    return int(text) if is_valid else _DEFAULT_LIFETIME_MS
