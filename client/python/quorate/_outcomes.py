"""The ways in which a delivery can end. These functions send nothing, and log nothing."""

import builtins
import logging
import random
from collections.abc import Iterator
from typing import Any, NamedTuple

from ._errors import JobGoneError, StepFailedError, WaitTimeoutError
from ._job_answers import Nack, doubled_delay
from ._job_lease import JobLease
from ._jobs import Postpone, Reject, Retry, Suspended
from ._reasons import message_of, reason_of

# Python 3.10 has no groups of exceptions.
_GROUP: Any = getattr(builtins, "BaseExceptionGroup", ())
_REJECTIONS = Reject, StepFailedError, WaitTimeoutError


class Outcome(NamedTuple):
    """How a delivery has ended, and what the worker must still send and log."""

    error: BaseException | None = None
    """Why the job is not done."""
    nack: Nack | None = None
    needs_ack: bool = False
    log_text: str | None = None
    """Follows the name of the job in the log."""
    log_level: int = logging.WARNING
    logs_traceback: bool = False
    is_cancellation: bool = False
    """A step was cancelled. Whatever has caused that gives a better outcome, if it is known."""

    @property
    def is_failure(self) -> bool:
        return self.nack is not None and not self.nack.keep


DONE = Outcome()
NEEDS_ACK = Outcome(needs_ack=True)


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yields the error, or the errors within a group."""
    if isinstance(error, _GROUP):
        for member in error.exceptions:
            yield from leaves(member)
    else:
        yield error


def is_mixed(error: BaseException) -> bool:
    """Returns whether the errors of a group ask for different outcomes."""
    kinds = Postpone, Retry, _REJECTIONS
    return len({tuple(isinstance(leaf, kind) for kind in kinds) for leaf in leaves(error)}) > 1


def chosen_by(lease: JobLease, error: BaseException) -> Outcome | None:
    """Returns the outcome that the type of an error asks for, if there is one."""
    if isinstance(error, Postpone):
        return Outcome(error, Nack(delay=error.delay, keep=True))
    if isinstance(error, Retry):
        return Outcome(error, Nack(delay=error.delay, reason=reason_of(error.__cause__ or error)))
    if isinstance(error, _REJECTIONS):
        return rejected(lease, error)
    return None


def failed(lease: JobLease, error: BaseException) -> Outcome:
    nack = Nack(backoff=True, reason=reason_of(error, summarized=next(leaves(error))))
    text = f"failed in attempt {lease.message.attempt}"
    return Outcome(error, nack, log_text=text, log_level=logging.ERROR, logs_traceback=True)


def rejected(lease: JobLease, error: BaseException) -> Outcome:
    reason = message_of(error) or "the handler has rejected the job"
    # A dead letter cannot become one again.
    is_dead = lease.message.topic.endswith(b".dlq") or lease.is_dead_letter()
    nack = Nack(backoff=is_dead, dead=not is_dead, reason=reason)
    return Outcome(error, nack, log_text=f"is rejected: {type(error).__name__}({reason!r})")


def over_time_limit(limit: float, overruns: int) -> Outcome:
    reason = f"the job has reached its time limit of {limit:g} s"
    text = f"has reached its time limit; {overruns} earlier handlers still run after theirs"
    nack = Nack(backoff=True, reason=reason)
    return Outcome(TimeoutError(reason), nack, log_text=text, log_level=logging.ERROR)


def returned(error: BaseException) -> Outcome:
    """The job runs again at once, without a failure."""
    return Outcome(error, Nack(keep=True))


def in_doubt(error: BaseException) -> Outcome:
    """The cluster has not answered. A NACK changes nothing if the delivery has ended."""
    return Outcome(error, Nack(keep=True), log_text=f"may run again: {error}")


def without_room(lease: JobLease, error: BaseException) -> Outcome:
    """A refusal that passes must not turn healthy jobs into dead letters."""
    nack = Nack(delay=doubled_delay(lease.message.attempt - 1), keep=True, reason=str(error))
    return Outcome(error, nack, log_text=f"will run again: {error}")


def without_lock(error: BaseException) -> Outcome:
    nack = Nack(delay=random.SystemRandom().uniform(1, 1.25), keep=True)
    return Outcome(error, nack, log_text=f"will run again: {error}")


def stale() -> Outcome:
    # The NACK matters only if this handler has taken over a later delivery meanwhile.
    return returned(Suspended("this delivery has ended"))


def loss_error(lease: JobLease, why: str) -> JobGoneError:
    return JobGoneError(f"the worker no longer has {lease.label}: {why}", why)


def lost(lease: JobLease, why: str) -> Outcome:
    return Outcome(loss_error(lease, why), log_text=f"is not committed: {why}")
