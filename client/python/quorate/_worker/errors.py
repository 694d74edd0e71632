"""Finds the outcome for an error, with its reason and its line in the log. It does no I/O."""

import random
import signal
from collections.abc import Iterator
from concurrent.futures import BrokenExecutor
from subprocess import CalledProcessError
from traceback import walk_tb

from .._errors import StepFailedError, UsageError, WaitTimeoutError
from .._jobs.reasons import message_of, reason_of
from .job import Postpone, Reject, Retry, Suspended
from .lease import JobLease
from .rules.outcome import Kind, Outcome, nack_for

STOPPED = "the worker has stopped"
TIME_LIMIT_IS_OVER = "its time limit is over"
_REJECTIONS = Reject, StepFailedError, WaitTimeoutError


class WrongHandlerError(UsageError):
    """The handler is of the wrong kind. All jobs would become dead letters, so the worker ends."""


class OtherShardError(Reject):
    """The handler has asked for a lock that can never fence its commit."""

    _is_from_library = True


def members(error: BaseException) -> tuple[BaseException, ...]:
    """Returns the errors directly within a group, or none."""
    return tuple(error.exceptions) if isinstance(error, BaseExceptionGroup) else ()


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yields the error, or the errors within a group."""
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from leaves(member)
    else:
        yield error


def kind_of(error: BaseException) -> Kind:
    """Returns what the type of an error asks for."""
    if isinstance(error, Postpone):
        return "postponed"
    if isinstance(error, Retry):
        return "retry"
    return "rejected" if isinstance(error, _REJECTIONS) else "failed"


def is_exit_of_handler(error: BaseException) -> bool:
    """True for `sys.exit`, unless a signal handler has called it, which means the whole process."""
    if not isinstance(error, SystemExit):
        return False
    handlers = [getattr(signal.getsignal(it), "__code__", None) for it in signal.valid_signals()]
    return not any(frame.f_code in handlers for frame, _ in walk_tb(error.__traceback__))


def comes_from_child_process(error: BaseException) -> bool:
    causes = error, error.__cause__, error.__context__
    return any(isinstance(cause, CalledProcessError | BrokenExecutor) for cause in causes)


def outcome_for(kind: Kind, lease: JobLease, error: BaseException, log_text: str | None = None) -> Outcome:
    message, reason = lease.message, message_of(error)
    match kind:
        case "no_room" | "lock_lost":
            log_text = f"will run again: {reason}"
        case "retry":
            reason = reason_of(error.__cause__ or error)
        case "rejected":
            reason = reason or "the handler has rejected the job"
            log_text = f"is rejected: {type(error).__name__}({reason!r})"
    # A failure with a text of its own comes from the worker, so no traceback would help.
    if logs_traceback := kind == "failed" and not log_text:
        reason = reason_of(error, summarized=next(leaves(error)))
        log_text = f"failed in attempt {message.attempt}"
    delay = error.delay if isinstance(error, Postpone | Retry) else None
    is_dead_letter = message.topic.endswith(b".dlq") or lease.is_dead_letter()
    nack = nack_for(kind, reason, delay, message.attempt, is_dead_letter, random.SystemRandom().random())
    return Outcome(kind, error, nack, log_text, logs_traceback)


def dies_of_error(outcome: Outcome, lease: JobLease) -> bool:
    """True if the job becomes a dead letter, and the application has not asked for that."""
    if isinstance(outcome.error, Reject) and not outcome.error._is_from_library:
        return False
    return outcome.fails_for_good(lease.is_last_attempt())


def in_doubt(lease: JobLease, error: BaseException) -> Outcome:
    """The cluster has not answered. A NACK changes nothing if the delivery has ended."""
    return outcome_for("returned", lease, error, f"may run again: {error}")


def suspended(lease: JobLease, why: str = "this delivery has ended") -> Outcome:
    """Also an ended delivery gets a NACK, because its handler may have taken over a later one."""
    return outcome_for("returned", lease, Suspended(why))


def taken_away(lease: JobLease, why: str) -> Outcome:
    return outcome_for("returned", lease, lease.loss_error(why))


def lost(lease: JobLease, why: str) -> Outcome:
    return outcome_for("lost", lease, lease.loss_error(why), f"is not committed: {why}")
