"""Encodes requests and decodes replies. docs/protocol.md describes the format."""

import struct
from collections.abc import Sequence
from typing import Any, NamedTuple
from zlib import crc32

from .._errors import refusal, refusal_of_fields

REPLY, PUSH, GOODBYE, _ERROR = 2, 3, 4, 5
_REPLY_BYTES_MAX = 33_816_576
_DEPTH_MAX = 8
_MAGIC, _VERSION, _REQUEST = 0xB5, 1, 1
_SESSION_FLAG, _DATABASE_FLAG = 1, 4

_HEADER = struct.Struct("<BBBBIQHHI")
_SESSION = struct.Struct("<QQQ")
_U32 = struct.Struct("<I")
_length_at = struct.Struct("<xI").unpack_from
_I64 = struct.Struct("<q")
# The first fields of FETCH FULL without key and headers, up to the body: constant parts, each
# followed by a number. Further fields may follow.
_DELIVERY = struct.Struct("<8sq13sq14sq17sq14sq9sq36sI")
_DELIVERY_FIELDS = 9
_DELIVERY_PARTS = (
    b"\3\2\0\0\0id\2",
    b"\3\7\0\0\0attempt\2",
    b"\3\x08\0\0\0failures\2",
    b"\3\x0b\0\0\0max_deliver\2",
    b"\3\x08\0\0\0first_id\2",
    b"\3\3\0\0\0age\2",
    b"\3\3\0\0\0key\0\3\7\0\0\0headers\6\0\0\0\0\3\4\0\0\0body\3",
)
# Each delivery ends with this field.
_SALT = b"\3\4\0\0\0salt\2"
_ZERO_CRC = bytes(4)
_STATUSES = ("OK", "PONG", "QUEUED", "RESET", "string", "none")
_CODES = dict(
    enumerate(
        "ERR CLUSTERDOWN TRYAGAIN BUSY LOADING INDOUBT DEADLOCK NOTOWNER NOGROUP WRONGTYPE CROSSSLOT "  # noqa: SIM905
        "QFULL TOOBIG NOAUTH NOPERM NOPROTO OOM FENCED EXECABORT".split()
    )
) | {20: "NOSCRIPT"}


class FrameError(Exception):
    """The bytes are no frame that a node may send."""


class Frame(NamedTuple):
    kind: int
    correlation: int
    reply: Any
    """None, str (a status), int, bytes, list, dict with str keys, or a `RefusedError`."""


def encode(
    correlation: int,
    words: Sequence[bytes],
    session: tuple[int, int, int] | None = None,
    opcode: int = 0,
    database: int | None = None,
) -> bytes:
    """Returns a request. `session` is its id, the sequence number and the lowest unanswered one."""
    length = _U32.pack
    parts = [_SESSION.pack(*session) if session else b"", length(len(words))]
    for word in words:
        parts += (length(len(word)), word)
    flags = _SESSION_FLAG if session else 0
    if database is not None:
        flags |= _DATABASE_FLAG
        parts[0] += bytes([database])
    body = b"".join(parts)
    header = _HEADER.pack(_MAGIC, _VERSION, _REQUEST, flags, len(body), correlation, opcode, 0, 0)
    return b"".join((header[:20], length(crc32(body, crc32(header))), body))


def take_frame(buffer: bytearray) -> Frame | None:
    """Removes the first frame from the buffer. Returns None if it is not complete yet."""
    if buffer and buffer[0] != _MAGIC:
        raise _not_a_frame(bytes(buffer[:100]))
    if len(buffer) < _HEADER.size:
        return None
    _, version, kind, flags, length, correlation, _, reserved, crc = _HEADER.unpack_from(buffer)
    if version != _VERSION or not REPLY <= kind <= _ERROR or flags or reserved or length > _REPLY_BYTES_MAX:
        raise FrameError(f"a frame has the invalid header {buffer[: _HEADER.size].hex()}")
    end = _HEADER.size + length
    if len(buffer) < end:
        return None
    buffer[20:24] = _ZERO_CRC
    if len(buffer) == end:
        frame = buffer.take_bytes()
    else:
        # With a length, `take_bytes` would copy all later frames.
        frame = bytes(buffer[:end])
        del buffer[:end]
    if crc != crc32(frame):
        raise FrameError("the checksum of a frame does not match")
    try:
        reply, at = _decode(frame, _HEADER.size, 0)
        if kind == _ERROR:
            kind, reply = REPLY, refusal_of_fields(reply)
    except LookupError, TypeError, AttributeError, ValueError, struct.error:
        raise FrameError("a reply is malformed") from None
    if at != end:
        raise FrameError("a reply does not have the length of its frame")
    return Frame(kind, correlation, reply)


def _not_a_frame(text: bytes) -> FrameError:
    """A node with too many clients answers with a line of text, and its admin port with HTTP."""
    if text.startswith(b"HTTP/"):
        status_line = text.splitlines()[0]
        advice = "this port speaks HTTP; give the client port of a node"
        return FrameError(f"the reply is not a Quorate frame: {status_line!r}; {advice}")
    return FrameError(f"the reply is not a Quorate frame: {text!r}")


def _decode(body: bytes, at: int, depth: int) -> tuple[Any, int]:
    tag = body[at]
    if tag == 0:
        return None, at + 1
    if tag == 1:
        return _STATUSES[body[at + 1]], at + 2
    if tag == 2:
        return _I64.unpack_from(body, at + 1)[0], at + 9
    if tag == 3:
        end = at + 5 + _length_at(body, at)[0]
        return body[at + 5 : end], end
    if tag == 4:
        end = at + 6 + _U32.unpack_from(body, at + 2)[0]
        code = _CODES.get(body[at + 1], f"CODE{body[at + 1]}")
        return refusal(code, body[at + 6 : end].decode(errors="replace")), end
    if tag > 6 or depth >= _DEPTH_MAX:
        raise FrameError("a reply has an unknown tag, or is nested too deep")
    count = _length_at(body, at)[0]
    at += 5
    if tag == 6:
        return _decode_map(body, at, count, depth + 1)
    values: list[Any] = []
    for _ in range(count):
        # Only a short cut: a call for each string doubles the cost of a long list.
        if body[at] == 3:
            start = at + 5
            at = start + _length_at(body, at)[0]
            values.append(body[start:at])
        else:
            value, at = _decode(body, at, depth + 1)
            values.append(value)
    return values, at


def _decode_map(body: bytes, at: int, count: int, depth: int) -> tuple[dict[str, Any], int]:
    fields: dict[str, Any] = {}
    if count >= _DELIVERY_FIELDS and (start := at + _DELIVERY.size) <= len(body):
        # Only a short cut: field by field, a delivery doubles the cost of an empty job.
        parts = _DELIVERY.unpack_from(body, at)
        if parts[::2] == _DELIVERY_PARTS:
            at, count = start + parts[13], count - _DELIVERY_FIELDS
            fields = {
                "id": parts[1],
                "attempt": parts[3],
                "failures": parts[5],
                "max_deliver": parts[7],
                "first_id": parts[9],
                "age": parts[11],
                "key": None,
                "headers": {},
                "body": body[start:at],
            }
            if count == 1 and body.startswith(_SALT, at):
                at += len(_SALT)
                fields["salt"] = _I64.unpack_from(body, at)[0]
                return fields, at + _I64.size
    for _ in range(count):
        # The short cuts for strings are those of a list.
        if body[at] == 3:
            start = at + 5
            at = start + _length_at(body, at)[0]
            name = body[start:at].decode("utf-8", "surrogateescape")
        else:
            other, at = _decode(body, at, depth)
            name = str(other)
        if body[at] == 3:
            start = at + 5
            at = start + _length_at(body, at)[0]
            fields[name] = body[start:at]
        else:
            fields[name], at = _decode(body, at, depth)
    return fields, at
