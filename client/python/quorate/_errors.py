"""The exceptions of this package. The type of each says what the caller may do next."""

from typing import Any

from ._causes import Cause


class Error(Exception):
    """The base of all errors of this package."""


class UsageError(Error, ValueError):
    """A URL or an argument is wrong, or a call is not allowed in this state. Nothing was sent."""


class ClosedError(Error):
    """The client is closed. The call had no effect."""


class UnavailableError(Error):
    """The cluster did not serve the call in time. It had no effect, and may be repeated."""


class InDoubtError(Error):
    """The write may have taken effect, or may still do so. Read the data before you repeat it."""


class RefusedError(Error):
    """The call was refused and had no effect. The text says why."""

    code: str
    """The error code of the protocol, such as `"QFULL"`."""
    cause: str | None = None
    """Says more than the code, if there is more to say, such as `"topic_full"`."""
    command: int | None = None
    """The number of the command that has aborted a transaction, from 1 on."""

    def __init__(self, message: str, code: str = "ERR") -> None:
        super().__init__(message)
        self.code = code


class AuthError(RefusedError):
    """The login or the certificate of the nodes was refused, or the user lacks a right."""


class TooLargeError(RefusedError):
    """A name, value or request exceeds a limit."""

    cause: str | None = "too_large"


class FencedError(RefusedError):
    """The lock that guards this write is no longer held. Stop the work that it protected."""


class DeadlockError(RefusedError):
    """Holders would wait for each other in a cycle. Release the outer locks and begin again."""

    _is_own = False
    """The caller has asked for one of its outer locks, so a repetition would fail too."""


class ConflictError(RefusedError):
    """A key that the transaction watches has changed. Read it again and build a new transaction."""


class LockTimeoutError(Error):
    """Other owners held the lock during the whole wait."""


class LockLostError(Error):
    """The lock ended before its release, so another owner may have worked at the same time."""


class JobError(Error):
    """A job has no result."""

    reason: str
    """Says why. The first line is the summary."""

    def __init__(self, message: str, reason: str = "") -> None:
        super().__init__(message)
        self.reason = reason


class JobFailedError(JobError):
    """The job is a dead letter. `retry` of its handle runs it again."""


class JobGoneError(JobError):
    """The job was removed, has expired or is unknown; or it is done, and no result is stored."""


class StepFailedError(JobError):
    """A step or a child has failed for good. Unless the handler catches this, its job dies."""


class WaitTimeoutError(Error, TimeoutError):
    """A signal has not come in time. Unless the handler catches this, its job dies."""


_TYPES: dict[str | None, type[RefusedError]] = {
    "NOAUTH": AuthError,
    "NOPERM": AuthError,
    "DEADLOCK": DeadlockError,
    "too_large": TooLargeError,
    "stale_token": FencedError,
}
_CAUSES_OF_CODES: dict[str, Cause] = {
    "TOOBIG": "too_large",
    "OOM": "memory_full",
    "FENCED": "stale_token",
    "NOTOWNER": "lock_not_held",
}


def has_cause(error: object, *causes: Cause) -> bool:
    return isinstance(error, RefusedError) and error.cause in causes


def is_transient(error: Error) -> bool:
    """Returns whether the same call may succeed later, without the help of a person."""
    return isinstance(error, UnavailableError) or (isinstance(error, RefusedError) and error.code == "OOM")


def lacks_room(error: object) -> bool:
    return has_cause(error, "topic_full", "tenant_full", "shard_full", "memory_full", "disk_full")


def refusal_of_fields(fields: dict[str, Any]) -> RefusedError:
    """Returns the exception for an error that the node has explained (CLIENT CAUSES)."""
    code, text = fields["code"].decode(), fields["text"].decode(errors="replace")
    return _new(code, text, fields["cause"] and fields["cause"].decode(), fields["command"])


def refusal(code: str, text: str) -> RefusedError:
    """Returns the exception for an error without fields, as inside the reply to EXEC."""
    return _new(code, text, _CAUSES_OF_CODES.get(code), None)


def _new(code: str, text: str, cause: str | None, command: int | None) -> RefusedError:
    error = (_TYPES.get(code) or _TYPES.get(cause, RefusedError))(f"{code} {text}", code)
    error.cause, error.command = cause, command
    return error
