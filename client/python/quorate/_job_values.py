"""The worker's side of JSON bodies and results."""

from typing import Any

from ._arguments import word
from ._job_format import encode_value, from_json, lifetime_ms, result_key
from ._job_lease import JobLease
from ._jobs import Reject
from ._reasons import message_of
from ._values import InexactValueError, ValuePolicy

# A larger one would commit the child, and still count as failed for its parent.
_CHILD_RESULT_BYTES_MAX = 1 << 20


def parse_body(body: bytes) -> Any:
    try:
        return from_json(body)
    except (ValueError, RecursionError) as error:
        raise Reject(f"the body is not JSON: {error}") from None


def result_command(lease: JobLease, value: object, values: ValuePolicy) -> list[bytes] | None:
    """Returns the command that stores the value of a handler, if anybody has asked for that."""
    if not lease.has_result():
        return None
    row = lease.row
    try:
        stored = encode_value(value)
        values.check("result", value)
    except InexactValueError as error:
        raise Reject(str(error)) from None
    except Exception as error:
        raise Reject(f"the result is neither JSON nor bytes: {message_of(error)}") from None
    if len(stored) > _CHILD_RESULT_BYTES_MAX and "parent" in row:
        raise Reject(f"the result has {len(stored)} bytes, but that of a child may have only 1 MiB")
    key = result_key(lease.message.topic, row["first_id"])
    return [b"SET", key, stored, b"NX", b"PX", word(lifetime_ms(row["headers"]))]
