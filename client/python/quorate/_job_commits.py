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
from ._reasons import message_of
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


def after_rejection(job: Job, error: BaseException) -> Outcome:
    log.warning("%s is rejected: %r", label_of(job), error)
    # A dead letter cannot become one again.
    is_dead = job.topic.endswith(b".dlq") or job._lease.is_dead_letter()
    reason = message_of(error) or "the handler has rejected the job"
    return Outcome(error, Nack(backoff=is_dead, dead=not is_dead, reason=reason))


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
        for_parent = [b"RESULT", result[2]] if result and "parent" in job._lease.row else []
        commands = [*job.transaction._commands, *storing, ack_words([delivery]) + for_parent]
        attempts: list[Request] = []
        try:
            replies = await publish_with_hooks(
                self._core.hooks, commands, lambda final: self._send(job, final, attempts), job._lease.context
            )
        except ConflictError as error:
            return Outcome(error, Nack(keep=True))
        except RefusedError as error:
            if _may_commit_later(error, self._core.is_strict):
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
        for reply in replies:
            if isinstance(reply, RefusedError):
                advice = "connect with strict=True, so that such a job commits nothing and fails"
                log.error("%s is committed, but one command failed: %s; %s", label_of(job), reply, advice)
        return Outcome()

    async def _send(self, job: Job, commands: list[list[bytes]], attempts: list[Request]) -> list[Any]:
        strict = self._core.is_strict

        def request() -> Request:
            # The ACK aborts a repetition, so this needs no session.
            attempts.append(exec_request(job.transaction, Resend.REPEAT, commands, strict=strict))
            return attempts[-1]

        return exec_replies(await self.write(job, request), strict=strict)

    async def write(self, job: Job, new_request: Callable[[], Request], *, is_step: bool = False) -> Any:
        """Repeats a request of a job while it finds no room."""
        refused_since, refusals = math.inf, 0
        while True:
            request = new_request()
            request.reports_full_disk = True
            try:
                reply = await self._transport.send(request, self._timeout)
            except RefusedError as error:
                refused_since, refusals = min(refused_since, clock()), refusals + 1
                is_over = self._is_stopping() or job._lease.reason_of_loss()
                if is_over or not _may_commit_later(error, is_step or self._core.is_strict):
                    raise
                if not self._room.may_wait(error, refused_since):
                    raise
                await self._transport.runtime.event().wait(clock() + backoff(refusals))
            else:
                if refusals:
                    self._room.note_success()
                return reply


def _may_commit_later(error: RefusedError, needs_level_4: bool) -> bool:
    # After a failover, the next node may not know the new level yet.
    return lacks_room(error) or (needs_level_4 and has_cause(error, "needs_level"))


def _after_ended_delivery(job: Job, request: Request) -> Outcome:
    if request.maybe_applied:
        log.info("%s is done already, or another worker has it", label_of(job))
        return Outcome()
    return after_loss(job, "it was removed, or its lease has ended")
