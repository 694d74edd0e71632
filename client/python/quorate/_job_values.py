"""The worker's side of JSON bodies, results and progress."""

import logging
from collections.abc import Awaitable, Callable

from ._arguments import shown, word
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
from ._jobs import Job, Reject, Suspended
from ._protocol.request import Resend
from ._reasons import message_of
from ._transaction import Transaction, exec_request

# An outage holds a handler up for no longer than this.
_PROGRESS_WITHIN = 5.0
# A larger one would commit the child, and still count as failed for its parent.
_CHILD_RESULT_BYTES_MAX = 1 << 20

log = logging.getLogger("quorate")


async def handle_with_values(handler: Callable[[Job], Awaitable[object]], is_json: bool, job: Job) -> None:
    """Parses the body, and prepares the command that stores the result."""
    if is_json:
        try:
            job._lease.data = from_json(job.body)
        except (ValueError, RecursionError) as error:
            raise Reject(f"the body is not JSON: {error}") from None
    try:
        value = await handler(job)
    except Suspended:
        if not job._lease.steps:
            raise
    if job._lease.steps and job._lease.steps.outcome:
        return
    if (
        RESULT_HEADER in job.headers or "parent" in (job._lease.row or ())
    ) and not job._lease.is_dead_letter():
        try:
            stored = encode_value(value)
        except Exception as error:
            raise Reject(f"the result is neither JSON nor bytes: {message_of(error)}") from None
        if len(stored) > _CHILD_RESULT_BYTES_MAX and "parent" in job._lease.row:
            raise Reject(f"the result has {len(stored)} bytes, but that of a child may have only 1 MiB")
        key = result_key(job.topic, job.first_id)
        job._lease.result = [b"SET", key, stored, b"NX", b"PX", word(lifetime_ms(job.headers))]


async def store_progress(job: Job, value: object, timeout: float) -> None:
    lease, transport = job._lease, job._lease.keeper.transport
    key, stored = progress_key(job.topic, job.first_id), b"json:" + to_json(value)
    if job._lease.reason_of_loss() is not None:
        return
    write, delivery = Transaction().call("SET", key, stored, "PX", lifetime_ms(job.headers)), lease.delivery
    request = exec_request(write, Resend.REPEAT, [*write._commands, lease.renewal_words()]).in_database_0()
    request.reports_full_disk = True
    try:
        await transport.send(request, min(timeout, _PROGRESS_WITHIN))
    except Error as error:
        if has_cause(error, "delivery_ended"):
            with transport.runtime.mutex:
                if lease.delivery is delivery:
                    lease.keeper.lose(lease, "it was removed, or its lease has ended")
        elif isinstance(error, RefusedError) and not lacks_room(error):
            raise
        else:
            log.warning("the progress of job %d of %r is not stored: %s", job.id, shown(job.topic), error)
