"""The worker's side of JSON bodies, results and progress."""

import logging
from typing import Any

from ._arguments import word
from ._errors import Error, RefusedError, has_cause, lacks_room
from ._job_format import (
    RESULT_HEADER,
    encode_value,
    from_json,
    lifetime_ms,
    progress_key,
    result_key,
    to_json,
)
from ._job_lease import JobLease
from ._jobs import Reject
from ._protocol.request import Resend
from ._reasons import message_of
from ._transaction import Transaction, exec_request
from ._values import InexactValueError, ValuePolicy

# An outage holds a handler up for no longer than this.
_PROGRESS_WITHIN = 5.0
# A larger one would commit the child, and still count as failed for its parent.
_CHILD_RESULT_BYTES_MAX = 1 << 20

log = logging.getLogger("quorate")


def parse_body(body: bytes) -> Any:
    try:
        return from_json(body)
    except (ValueError, RecursionError) as error:
        raise Reject(f"the body is not JSON: {error}") from None


def result_command(lease: JobLease, value: object, values: ValuePolicy) -> list[bytes] | None:
    """Returns the command that stores the value of a handler, if anybody has asked for that."""
    row = lease.row
    if not row or not (RESULT_HEADER in row["headers"] or "parent" in row) or lease.is_dead_letter():
        return None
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


async def store_progress(lease: JobLease, value: object, values: ValuePolicy, timeout: float) -> None:
    message, transport = lease.message, lease.keeper.transport
    key, stored = progress_key(message.topic, lease.detail("first_id")), b"json:" + to_json(value)
    values.check("progress", value)
    if lease.reason_of_loss() is not None:
        await transport.runtime.pause()  # A loop that waits for nothing else must not stop other tasks.
        return
    write = Transaction().call("SET", key, stored, "PX", lifetime_ms(lease.row["headers"]))
    request = exec_request(write, Resend.REPEAT, [*write._commands, lease.renewal_words()]).in_database_0()
    request.reports_full_disk = True
    try:
        await transport.send(request, min(timeout, _PROGRESS_WITHIN))
    except Error as error:
        if has_cause(error, "delivery_ended"):
            with transport.runtime.mutex:
                if lease.message is message:
                    lease.keeper.lose(lease, "it was removed, or its lease has ended")
        elif isinstance(error, RefusedError) and not lacks_room(error):
            raise
        else:
            log.warning("the progress of %s is not stored: %s", lease.label, error)
