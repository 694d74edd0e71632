"""Where the value of a handler goes: into a key, to the parent, and into the history."""

from typing import NamedTuple

from .._jobs.format import EVENT_RESULT_BYTES_MAX, encode_value, lifetime_ms
from .._jobs.reasons import message_of
from .._values import InexactValueError, ValuePolicy
from .job import library_rejection
from .lease import JobLease
from .settings import Handler

# A larger result would commit the child, and still count as failed for its parent.
_CHILD_RESULT_BYTES_MAX = 1 << 20
# A key takes memory, and an event only disk space.
_KEY_BESIDE_EVENT_MS = 3_600_000


class Result(NamedTuple):
    stored: bytes
    key_lifetime_ms: int | None
    """None if nobody has asked for a key."""
    is_for_parent: bool
    is_for_history: bool
    fits_event: bool
    """Whether the event can replace the key, as far as the delivery shows."""

    def ack_options(self) -> list[bytes]:
        if self.is_for_parent:
            return [b"RESULT", self.stored] + [b"HISTORY"] * self.is_for_history
        # One byte above the limit lets the event say that the result was too large.
        return [b"RESULT", self.stored[: EVENT_RESULT_BYTES_MAX + 1], b"HISTORY"] * self.is_for_history


def result_of(lease: JobLease, value: object, handler: Handler, values: ValuePolicy) -> Result | None:
    """Returns None if nobody has asked for the value of the handler."""
    task = handler.task
    has_key = task is not None or lease.has_result()
    if not (has_key or handler.results_in_history):
        return None
    try:
        stored = task._result.to_stored("the result", value) if task else encode_value(value)
        if not task:
            values.check("result", value)
    except InexactValueError as error:
        raise library_rejection(str(error)) from None
    except Exception as error:
        raise library_rejection(f"the result is neither JSON nor bytes: {message_of(error)}") from None
    is_for_parent = "parent" in lease.row and not lease.is_dead_letter()
    if is_for_parent and len(stored) > _CHILD_RESULT_BYTES_MAX:
        raise library_rejection(
            f"the result has {len(stored)} bytes, but that of a child may have only 1 MiB"
        )
    lifetime, fits_event = None, False
    if task:
        _, history_ms = lease.row.get("retention") or (0, 0)
        keep_ms = task._retention.keep_ms
        has_history = handler.results_in_history and history_ms >= keep_ms
        fits_event = has_history and len(stored) <= EVENT_RESULT_BYTES_MAX
        lifetime = min(keep_ms, _KEY_BESIDE_EVENT_MS) if fits_event else keep_ms
    elif has_key:
        lifetime = lifetime_ms(lease.row["headers"])
    return Result(stored, lifetime, is_for_parent, handler.results_in_history, fits_event)
