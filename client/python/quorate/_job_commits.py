"""Commits the transaction and the result of a job, together with its ACK."""

import logging
import math
from collections.abc import Callable
from contextvars import Context
from typing import Any

from . import _outcomes as outcomes
from ._core import Core
from ._decision import Decision
from ._errors import AuthError, ConflictError, Error, RefusedError, TooLargeError, has_cause, lacks_room
from ._hooks import publish_with_hooks
from ._job_lease import JobLease
from ._job_progress import expiry_after_commit
from ._jobs import Reject
from ._messages import ack_words
from ._outcomes import Outcome
from ._protocol.connection import backoff
from ._protocol.ports import clock
from ._protocol.request import Request, Resend
from ._room import RoomWait
from ._transaction import Transaction, exec_replies, exec_request, switch_to_database_0

log = logging.getLogger("quorate")

# A longer result of a child goes only to its parent. As keys, those of a backlog would fill a node.
_CHILD_KEY_BYTES_MAX = 1 << 10


class Committer:
    def __init__(self, core: Core, timeout: float, room: RoomWait, is_stopping: Callable[[], bool]) -> None:
        self._core = core
        self._transport = core.transport
        self._timeout = timeout
        self._room = room
        self._is_stopping = is_stopping

    async def commit(
        self,
        lease: JobLease,
        transaction: Transaction,
        result: list[bytes] | None,
        variables: Context | None,
        *,
        expires_progress: bool = True,
    ) -> Outcome:
        """Raises the errors that are failures of the job. A NACK after a commit changes nothing.

        `result` is the command that stores the result, and `variables` are those of the hooks.
        """
        message, strict = lease.message, self._core.is_strict
        storing = switch_to_database_0(transaction, self._transport.database) if result else []
        if result and (len(result[2]) <= _CHILD_KEY_BYTES_MAX or not lease.has_detail("parent")):
            storing = [*storing, result]
        if expiry := result and expires_progress and expiry_after_commit(lease):
            storing.append(expiry)
        for_parent = [b"RESULT", result[2]] if result and lease.has_detail("parent") else []
        commands = [*transaction._commands, *storing, ack_words([message]) + for_parent]
        attempts: list[Request] = []

        async def send(final: list[list[bytes]]) -> list[Any]:
            def request() -> Request:
                # The ACK aborts a repetition, so this needs no session.
                attempts.append(exec_request(transaction, Resend.REPEAT, final, strict=strict))
                return attempts[-1]

            return exec_replies(await self.write(lease, request), strict=strict)

        try:
            replies = await publish_with_hooks(self._core.hooks, commands, send, variables)
        except ConflictError as error:
            return outcomes.returned(error)
        except RefusedError as error:
            if _may_commit_later(error, strict):
                return outcomes.lost(lease, lease.loss) if lease.loss else outcomes.without_room(lease, error)
            if expiry and isinstance(error, AuthError):
                # A user whose jobs have no progress need not have the right to its key.
                return await self.commit(lease, transaction, result, variables, expires_progress=False)
            if result and isinstance(error, TooLargeError):
                raise Reject(f"the result and the job's transaction are too large: {error}") from None
            # The transaction may also answer another message.
            if not has_cause(error, "delivery_ended") or error.command != len(commands):
                raise
            if lease.message is not message:
                return await self.commit(lease, transaction, result, variables)
            return _after_ended_delivery(lease, attempts[-1])
        except Error as error:
            if not attempts:
                raise  # It comes from a hook, and would come in each attempt.
            return outcomes.in_doubt(error)
        for reply in replies:
            if isinstance(reply, RefusedError):
                advice = "connect with strict=True, so that such a job commits nothing and fails"
                log.error("%s is committed, but one command failed: %s; %s", lease.label, reply, advice)
        return outcomes.DONE

    async def write(
        self, lease: JobLease, new_request: Callable[[], Request], decision: Decision | None = None
    ) -> Any:
        """Repeats a request of a job while it finds no room. That of a step has a `decision`."""
        refused_since, refusals = math.inf, 0
        while True:
            request = new_request()
            request.reports_full_disk = True
            try:
                reply = await self._transport.send(request, self._timeout)
            except RefusedError as error:
                refused_since, refusals = min(refused_since, clock()), refusals + 1
                is_over = self._is_stopping() or lease.reason_of_loss()
                if is_over or not _may_commit_later(error, decision is not None or self._core.is_strict):
                    raise
                if not self._room.may_wait(error, refused_since):
                    raise
                await self._transport.runtime.event().wait(clock() + backoff(refusals))
                if decision:
                    decision.check_open()
            else:
                if refusals:
                    self._room.note_success()
                return reply


def _may_commit_later(error: RefusedError, needs_level_4: bool) -> bool:
    # After a failover, the next node may not know the new level yet.
    return lacks_room(error) or (needs_level_4 and has_cause(error, "needs_level"))


def _after_ended_delivery(lease: JobLease, request: Request) -> Outcome:
    if request.maybe_applied:
        return Outcome(log_text="is done already, or another worker has it", log_level=logging.INFO)
    return outcomes.lost(lease, "it was removed, or its lease has ended")
