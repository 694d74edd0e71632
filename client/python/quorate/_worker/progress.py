"""The progress of a job: a key that must last as long as the job, and `result_ttl` after it.

From feature level 6 on, a write binds the key to its job, and the cluster does the rest.

Below that level, a write expires by itself, in case the worker dies, so a running delivery renews
it. Before a job with a result waits or returns, the key gets the longest time. Its commit ends that
time again.

Each request is a transaction with EXTEND, so that a delivery that is over changes nothing.
"""

import contextlib
import logging
import math
from weakref import WeakKeyDictionary

from .._arguments import word
from .._errors import AuthError, Error, RefusedError, has_cause, lacks_room
from .._io.runtime import Event
from .._io.transport import Transport
from .._jobs.format import lifetime_ms, progress_key
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._transaction import Transaction, exec_request
from .lease import JobLease

# An outage holds a handler up for no longer than this.
_WRITE_WITHIN = 5.0
_KEPT_FOR_MS = 400 * 86_400_000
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
        self._key = progress_key(lease.message.topic, lease.detail("first_id"))
        # The key is renewed only together with the lease, so it must last longer than the lease.
        self._lifetime_ms = max(lifetime_ms(lease.row["headers"]), math.ceil(2000 * lease.ttl))
        self._renewed_at: float | None = None
        """It is None while the key needs no renewal."""
        self._latest = b""
        self._last_write: list[Event] | None = None
        """While the last call of `store` runs: those that wait for its end."""
        lease.on_renewed = self._renew_if_due
        lease.has_written_progress = True

    async def store(self, stored: bytes) -> None:
        lease, message = self._lease, self._lease.message
        if lease.reason_of_loss() is not None:
            # A loop that waits for nothing else must not stop other tasks.
            await self._runtime.pause()
            return
        waiting: list[Event] = []
        with self._runtime.mutex:
            self._latest = stored
            self._last_write = waiting
        try:
            if not await self._store_bound():
                await self._store_expiring()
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
        """Waits for a write of another task or thread, whose second request needs the lease."""
        with self._runtime.mutex:
            if self._last_write is None:
                return
            self._last_write.append(event := self._runtime.event())
        await event.wait(clock() + self._timeout)

    async def keep(self) -> None:
        """Lets the key last until a later delivery. If this fails, it only expires earlier."""
        await self.settle()
        if request := self._keeping():
            with contextlib.suppress(Error):
                await self._transport.send(request, self._timeout)

    def keep_in_background(self) -> None:
        if request := self._keeping():
            self._transport.clean_up(request, self._timeout)

    async def _store_bound(self) -> bool:
        """Returns False if the cluster, or the user's rights, allow no bound key."""
        if not self._transport.level.may_reach(6):
            return False
        lifetime = word(lifetime_ms(self._lease.row["headers"]))
        request = self._request(b"SET", self._key, self._latest, b"PX", lifetime, *self._lease.job_option())
        try:
            await self._transport.send(request, self._timeout)
        except RefusedError as error:
            lacks_level = self._transport.level.is_refused(6, error) or has_cause(error, "bad_syntax")
            if lacks_level or isinstance(error, AuthError):
                return False
            raise
        self._renewed_at = None
        return True

    async def _store_expiring(self) -> None:
        """It writes the latest value, because a later call may have passed the refused one."""
        if self._renewed_at is None:
            self._renewed_at = clock()
        request = self._request(b"SET", self._key, self._latest, b"PX", word(self._lifetime_ms))
        await self._transport.send(request, self._timeout)

    def _end_write(self, waiting: list[Event]) -> None:
        with self._runtime.mutex:
            if self._last_write is waiting:
                self._last_write = None
        for event in waiting:
            event.set()

    def _keeping(self) -> Request | None:
        # The plain ACK of a job without a result would leave the key behind.
        if self._renewed_at is None or not self._lease.has_result():
            return None
        self._renewed_at = None
        return self._request(b"PEXPIRE", self._key, word(max(_KEPT_FOR_MS, self._lifetime_ms)))

    def _renew_if_due(self) -> None:
        if self._renewed_at is not None and clock() >= self._renewed_at + self._lifetime_ms / 4000:
            self._renewed_at = clock()
            renewal = self._request(b"PEXPIRE", self._key, word(self._lifetime_ms))
            self._transport.clean_up(renewal, self._timeout)

    def _request(self, *words: bytes) -> Request:
        commands = [list(words), self._lease.renewal_words()]
        request = exec_request(Transaction(), Resend.REPEAT, commands).in_database_0()
        request.reports_full_disk = True
        return request


def expiry_after_commit(lease: JobLease, result_lifetime_ms: int) -> list[bytes] | None:
    """Returns the command that lets progress end with the result, if the job can have any."""
    message, first_id = lease.message, lease.row["first_id"]
    if not lease.has_written_progress and message.attempt == 1 and message.id == first_id:
        return None
    return [b"PEXPIRE", progress_key(message.topic, first_id), word(result_lifetime_ms)]
