"""Commits the transaction and the result of a job, together with its ACK."""

import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any

from .._arguments import shown, word
from .._core import Core
from .._errors import (
    AuthError,
    ConflictError,
    Error,
    InDoubtError,
    RefusedError,
    TooLargeError,
    has_cause,
    lacks_room,
)
from .._hooks import publish_with_hooks, with_identities
from .._io.multiplexer import Waits
from .._jobs.format import result_key
from .._jobs.history import rows
from .._messages import ack_words
from .._protocol.connection import backoff
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._protocol.routing import tag_of, topic_name
from .._tasks.setup import TopicChecks
from .._tasks.task import Retention
from .._transaction import Transaction, exec_replies, exec_request, switch_to_database_0
from .errors import in_doubt, lost, outcome_for
from .job import library_rejection
from .lease import JobLease
from .progress import expiry_after_commit
from .results import Result
from .rules.outcome import Outcome
from .rules.room import RoomWait

# The key for a longer result of a child is only a copy, which a full node drops. As ordinary keys,
# those of a backlog would fill the node.
_CHILD_KEY_BYTES_MAX = 1 << 10
_ENDED = "it was removed, or its lease has ended"

Check = Callable[[], None]


class Committer:
    def __init__(
        self, core: Core, timeout: float, room: RoomWait, is_stopping: Callable[[], bool], waits: Waits
    ) -> None:
        self._core = core
        self._transport = core.transport
        self._timeout = timeout
        self._room = room
        self._is_stopping = is_stopping
        self._waits = waits
        self._topics_with_keys: set[bytes] = set()
        """The topics whose history has refused to keep a result."""

    async def commit(
        self,
        lease: JobLease,
        transaction: Transaction,
        result: Result | None,
        variables: Context | None,
        *,
        expires_progress: bool = True,
    ) -> Outcome:
        """Raises the errors that are failures of the job. A NACK after a commit changes nothing.

        `variables` are those of the hooks.
        """
        message = lease.message
        commands, copy, expiry = with_identities(transaction._commands, lease, b""), None, None
        ack = ack_words([message]) + (result.ack_options() if result else [])
        if result and (lifetime := result.key_lifetime_ms):
            commands += switch_to_database_0(transaction, self._transport.database)
            key = result_key(message.topic, lease.row["first_id"])
            storing = [b"SET", key, result.stored, b"NX", b"PX", word(lifetime)]
            if result.fits_event and message.topic not in self._topics_with_keys:
                ack += [b"ATLEAST", word(lifetime)]
            elif result.is_for_parent and len(result.stored) > _CHILD_KEY_BYTES_MAX:
                copy = storing + lease.job_option()
            else:
                commands.append(storing)
            if expires_progress and (expiry := expiry_after_commit(lease, lifetime)):
                commands.append(expiry)
        commands.append(ack)
        attempts: list[Request] = []

        async def send(final: list[list[bytes]]) -> list[Any]:
            def attempt(*further: list[bytes]) -> Awaitable[Any]:
                # The ACK aborts a repetition, so this needs no session. It also makes it strict.
                attempts.append(exec_request(transaction, Resend.REPEAT, [*final, *further]))
                return self._send(attempts[-1])

            reply = await self._until_room(
                lease, lambda: self._with_copy(attempt, copy) if copy else attempt()
            )
            return exec_replies(reply)[: len(final)]

        try:
            checks = await self.set_up(transaction._tasks, commands) if transaction._tasks else None
        except Error as error:
            if isinstance(error, AuthError):
                raise
            return outcome_for("no_room", lease, error)
        try:
            await publish_with_hooks(self._core.hooks, commands, send, variables)
        except ConflictError as error:
            return outcome_for("returned", lease, error)
        except RefusedError as error:
            if lacks_room(error):
                return lost(lease, lease.loss) if lease.loss else outcome_for("no_room", lease, error)
            if rejection := self.rejection_for_shards(lease, error):
                return rejection
            if has_cause(error, "result_not_kept") and error.command == len(commands):
                self._topics_with_keys.add(message.topic)
                return await self.commit(
                    lease, transaction, result, variables, expires_progress=expires_progress
                )
            if expiry and isinstance(error, AuthError):
                # A user whose jobs have no progress need not have the right to its key.
                return await self.commit(lease, transaction, result, variables, expires_progress=False)
            if isinstance(error, TooLargeError):
                raise library_rejection(f"the commit of the job is too large: {error}") from None
            # The transaction may also answer another message.
            if not has_cause(error, "delivery_ended") or error.command != len(commands):
                raise
            if lease.message is not message:
                return await self.commit(lease, transaction, result, variables)
            if any(request.maybe_applied for request in attempts):
                return await self._outcome_of_lost_reply(lease)
            return lost(lease, _ENDED)
        except Error as error:
            if not attempts:
                raise  # A hook has failed. Without a failure, the job would run for ever.
            return in_doubt(lease, error)
        if checks:
            await checks.finish()
        return Outcome("committed")

    async def set_up(self, tasks: Iterable[Retention], commands: Iterable[list[bytes]]) -> TopicChecks:
        return await self._core.setups.before_write(tasks, commands, self._timeout)

    def rejection_for_shards(self, lease: JobLease, error: Error) -> Outcome | None:
        """No retry helps a commit across shards."""
        if not (isinstance(error, RefusedError) and error.code == "CROSSSLOT"):
            return None
        tag = shown(tag_of(topic_name(lease.message.topic)))
        advice = f"each key and topic that this job commits to needs the tag {{{tag}}}"
        return outcome_for("rejected", lease, library_rejection(f"{advice}: {error}"))

    def write(self, lease: JobLease, new_request: Callable[[], Request], check_open: Check) -> Awaitable[Any]:
        """Repeats a request of a step while it finds no room, or until `check_open` raises."""
        return self._until_room(lease, lambda: self._send(new_request()), check_open)

    async def write_all(self, lease: JobLease, commands: list[list[bytes]], check_open: Check) -> list[Any]:
        """Sends commands together, so that they share commits. A refused one is repeated alone."""
        if len(commands) == 1:
            return [await self.write(lease, partial(repeatable, commands[0]), check_open)]
        requests, replies = list(map(repeatable, commands)), []
        for request in requests:
            request.reports_full_disk = True
        await self._transport.send_all(requests, self._timeout)
        for request in requests:
            if isinstance(request.error, RefusedError):
                check_open()
                replies.append(await self.write(lease, partial(repeatable, request.words), check_open))
            else:
                replies.append(request.result())
        return replies

    def _send(self, request: Request) -> Awaitable[Any]:
        request.reports_full_disk = True
        return self._waits.send(request, self._timeout)

    async def _outcome_of_lost_reply(self, lease: JobLease) -> Outcome:
        has_committed = None if lease.is_dead_letter() else await self._has_committed(lease)
        if has_committed is None:
            doubt = "the connection broke during its commit, and it is either done or was removed"
            error = InDoubtError(f"the outcome of {lease.label} is unknown: {doubt}")
            return Outcome("committed", error, log_text=f"has ended, but {doubt}")
        return Outcome("committed") if has_committed else lost(lease, _ENDED)

    async def _has_committed(self, lease: JobLease) -> bool | None:
        """Returns None if neither the job nor its history shows that."""
        message, first_id = lease.message, word(lease.row["first_id"])
        group = message.group or b"default"

        def read(words: list[bytes]) -> Awaitable[Any]:
            return self._send(Request(words, Resend.READ))

        # A cluster may have no history, and a user may lack the right to read.
        with suppress(Error):
            job = await read([b"QGET", message.topic, first_id, b"MAXBODY", b"0"])
            if job and any(row["group"] == group for row in job["groups"]):
                return False
            async for event in rows(read, b"QHISTORY", message.topic, [b"JOB", first_id, b"MAXBODY", b"0"]):
                if event["group"] == group:
                    return bool(event["outcome"] == b"done" and event["attempt"] == message.attempt)
        return None

    async def _with_copy(self, attempt: Callable[..., Awaitable[Any]], copy: list[bytes]) -> Any:
        """Commits without the copy of a result if that may be what the cluster refuses."""
        try:
            return await attempt(copy)
        except RefusedError as error:
            if has_cause(error, "delivery_ended", "topic_full", "tenant_full"):
                raise
        return await attempt()

    async def _until_room(
        self, lease: JobLease, send: Callable[[], Awaitable[Any]], check_open: Check | None = None
    ) -> Any:
        refused_since, refusals = math.inf, 0
        while True:
            try:
                reply = await send()
            except RefusedError as error:
                refused_since, refusals = min(refused_since, clock()), refusals + 1
                is_over = self._is_stopping() or lease.reason_of_loss()
                if is_over or not lacks_room(error):
                    raise
                if not self._room.may_wait(error.cause, refused_since, clock()):
                    raise
                await self._waits.event().wait(clock() + backoff(refusals))
                if check_open:
                    check_open()
            else:
                if refusals:
                    self._room.note_success()
                return reply


def repeatable(words: list[bytes]) -> Request:
    """The name of an entry makes a repetition harmless, so this needs no session."""
    return Request(words, Resend.REPEAT, topic_name(words[1]))
