"""The progress of a job: a key that must last as long as the job, and `result_ttl` after it.

A write binds the key to its job, and the cluster does the rest.

Each write is a transaction with EXTEND, so that a delivery that is over changes nothing.
"""

import logging
import math
from weakref import WeakKeyDictionary

from .._arguments import word
from .._errors import Error, RefusedError, has_cause, lacks_room
from .._io.runtime import Event
from .._io.transport import Transport
from .._jobs.format import lifetime_ms, progress_key
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._transaction import Transaction, exec_request
from .lease import JobLease

# An outage holds a handler up for no longer than this.
_WRITE_WITHIN = 5.0
# A full node refuses every report of every job, so a warning for each would flood the log.
_WARNING_INTERVAL = 60.0
_next_warning_at: WeakKeyDictionary[Transport, float] = WeakKeyDictionary()

log = logging.getLogger("quorate")


class Progress:
    """The progress that one delivery has written."""

    def __init__(self, lease: JobLease, transport: Transport, timeout: float) -> None:
        self._lease = lease
        self._transport = transport
        self._runtime = transport.runtime
        self._timeout = min(timeout, _WRITE_WITHIN)
        self._key = progress_key(lease.message.topic, lease.row["first_id"])
        self._last_write: list[Event] | None = None
        """While the last call of `store` runs: those that wait for its end."""
        lease.has_written_progress = True

    async def store(self, stored: bytes) -> None:
        lease, message = self._lease, self._lease.message
        if lease.reason_of_loss() is not None:
            # A loop that waits for nothing else must not stop other tasks.
            await self._runtime.pause()
            return
        waiting: list[Event] = []
        with self._runtime.mutex:
            self._last_write = waiting
        try:
            await self._transport.send(self._request(stored), self._timeout)
        except Error as error:
            if has_cause(error, "delivery_ended"):
                with self._runtime.mutex:
                    if lease.message is message:
                        lease.keeper.lose(lease, "it was removed, or its lease has ended")
            elif isinstance(error, RefusedError) and not lacks_room(error):
                raise
            elif clock() >= _next_warning_at.get(self._transport, -math.inf):
                _next_warning_at[self._transport] = clock() + _WARNING_INTERVAL
                log.warning("the progress of %s is not stored: %s", lease.label, error)
        finally:
            self._end_write(waiting)

    async def settle(self) -> None:
        """Waits for a write of another task or thread, which needs the lease."""
        with self._runtime.mutex:
            if self._last_write is None:
                return
            self._last_write.append(event := self._runtime.event())
        await event.wait(clock() + self._timeout)

    def _end_write(self, waiting: list[Event]) -> None:
        with self._runtime.mutex:
            if self._last_write is waiting:
                self._last_write = None
        for event in waiting:
            event.set()

    def _request(self, stored: bytes) -> Request:
        lease = self._lease
        lifetime = word(lifetime_ms(lease.row["headers"]))
        commands = [[b"SET", self._key, stored, b"PX", lifetime, *lease.job_option()], lease.renewal_words()]
        request = exec_request(Transaction(), Resend.REPEAT, commands).in_database_0()
        request.reports_full_disk = True
        return request


def expiry_after_commit(lease: JobLease, result_lifetime_ms: int) -> list[bytes] | None:
    """Returns the command that lets progress end with the result, if the job can have any.

    This also serves stored data: libraries up to 0.5.0 gave the progress of a waiting job 400 days.
    """
    message, first_id = lease.message, lease.row["first_id"]
    if not lease.has_written_progress and message.attempt == 1 and message.id == first_id:
        return None
    return [b"PEXPIRE", progress_key(message.topic, first_id), word(result_lifetime_ms)]
