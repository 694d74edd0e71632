"""Commits the transaction and the result of a job, together with its ACK."""

import logging
import math
from collections.abc import Callable
from typing import Any

from ._core import Core
from ._errors import ConflictError, Error, JobGoneError, RefusedError, TooLargeError, has_cause, lacks_room
from ._hooks import publish_with_hooks
from ._job_answers import Nack, doubled_delay
from ._jobs import Job, Outcome, Reject, label_of
from ._messages import ack_words
from ._protocol.connection import backoff
from ._protocol.ports import clock
from ._protocol.request import Request, Resend
from ._room import RoomWait
from ._transaction import exec_replies, exec_request, switch_to_database_0

log = logging.getLogger("quorate")


def after_lack_of_room(job: Job, error: BaseException) -> Outcome:
    """A refusal that passes must not turn healthy jobs into dead letters."""
    log.warning("%s will run again: %s", label_of(job), error)
    return Outcome(error, Nack(delay=doubled_delay(job.attempt - 1), keep=True, reason=str(error)))


def loss_of(job: Job, why: str) -> JobGoneError:
    return JobGoneError(f"the worker no longer has {label_of(job)}: {why}", why)


def after_loss(job: Job, why: str) -> Outcome:
    log.warning("%s is not committed: %s", label_of(job), why)
    return Outcome(loss_of(job, why))


class Committer:
    def __init__(self, core: Core, timeout: float, room: RoomWait, is_stopping: Callable[[], bool]) -> None:
        self._core = core
        self._transport = core.transport
        self._timeout = timeout
        self._room = room
        self._is_stopping = is_stopping

    async def commit(self, job: Job) -> Outcome:
        """Raises the errors that are failures of the job. A NACK after a commit changes nothing."""
        delivery, result = job._lease.delivery, job._lease.result
        storing = [*switch_to_database_0(job.transaction, self._transport.database), result] if result else []
        commands = [*job.transaction._commands, *storing, ack_words([delivery])]
        attempts: list[Request] = []
        try:
            replies = await publish_with_hooks(
                self._core.hooks, commands, lambda final: self._send(job, final, attempts), job._lease.context
            )
        except ConflictError as error:
            return Outcome(error, Nack(keep=True))
        except RefusedError as error:
            if self._may_commit_later(error):
                loss = job._lease.loss
                return after_loss(job, loss) if loss else after_lack_of_room(job, error)
            if result and isinstance(error, TooLargeError):
                raise Reject(f"the result and the job's transaction are too large: {error}") from None
            # The transaction may also answer another message.
            if not has_cause(error, "delivery_ended") or error.command != len(commands):
                raise
            if job._lease.delivery is not delivery:
                return await self.commit(job)
            return _after_ended_delivery(job, attempts[-1])
        except Error as error:
            if not attempts:
                raise  # It comes from a hook, and would come in each attempt.
            log.warning("%s may run again: %s", label_of(job), error)
            return Outcome(error, Nack(keep=True))
        if job._lease.refused_since < math.inf:
            self._room.note_success()
        for reply in replies:
            if isinstance(reply, RefusedError):
                advice = "connect with strict=True, so that such a job commits nothing and fails"
                log.error("%s is committed, but one command failed: %s; %s", label_of(job), reply, advice)
        return Outcome()

    async def _send(self, job: Job, commands: list[list[bytes]], attempts: list[Request]) -> list[Any]:
        strict = self._core.is_strict
        while True:
            # The ACK aborts a repetition, so this needs no session.
            attempts.append(exec_request(job.transaction, Resend.REPEAT, commands, strict=strict))
            attempts[-1].reports_full_disk = True
            try:
                return exec_replies(await self._transport.send(attempts[-1], self._timeout), strict=strict)
            except RefusedError as error:
                if not self._may_repeat(job, error):
                    raise
            await self._transport.runtime.bell().wait(clock() + backoff(len(attempts)))

    def _may_commit_later(self, error: RefusedError) -> bool:
        # After a failover, the next node may not know the new level yet.
        return lacks_room(error) or (self._core.is_strict and has_cause(error, "needs_level"))

    def _may_repeat(self, job: Job, error: RefusedError) -> bool:
        if not self._may_commit_later(error) or self._is_stopping() or job._lease.reason_of_loss():
            return False
        job._lease.refused_since = min(job._lease.refused_since, clock())
        return self._room.may_wait(error, job._lease.refused_since)


def _after_ended_delivery(job: Job, request: Request) -> Outcome:
    if request.maybe_applied:
        log.info("%s is done already, or another worker has it", label_of(job))
        return Outcome()
    return after_loss(job, "it was removed, or its lease has ended")
