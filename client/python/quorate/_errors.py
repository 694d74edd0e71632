"""The exceptions of this package. The type of each says what the caller may do next."""

import re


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

    def __init__(self, message: str, code: str = "ERR") -> None:
        super().__init__(message)
        self.code = code


class AuthError(RefusedError):
    """The login or the certificate of the nodes was refused, or the user lacks a right."""


class TooLargeError(RefusedError):
    """A name, value or request exceeds a limit."""


class FencedError(RefusedError):
    """The lock that guards this write is no longer held. Stop the work that it protected."""


class DeadlockError(RefusedError):
    """Owners would wait for each other in a cycle. Release the owner's locks and begin again."""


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


_TYPES: dict[str, type[RefusedError]] = {
    "NOAUTH": AuthError,
    "NOPERM": AuthError,
    "TOOBIG": TooLargeError,
    "FENCED": FencedError,
    "DEADLOCK": DeadlockError,
}
_NO_ROOM = re.compile(r"\(PUB\): (the topic|this shard) (holds|stores|has) |keys of this shard would exceed")
# A cause that begins with a code is a failed command of a strict transaction, whose size is fine.
_TOO_LARGE = re.compile(
    r"(?!ERR |TOOBIG )[\w ]+ bytes exceeds the limit"
    r"|a transaction can have at most|a message has at most \d+ headers"
)
_OF_LEVEL_3 = re.compile(
    r"unknown command 'Q(GET|REMOVE|RETRY|PAUSE|RESUME)'"
    r"|unknown command 'H(GET|GETALL|GETV|SET|DEL|INCRBY)'"
    r"|unknown option '(HEADER'.*usage: PUB|REASON'.*usage: NACK|CURSOR'.*usage: PEEK)"
    r"|unknown option '(RATE|MAXLEASED)'.*usage: QSET"
)
_OF_LEVEL_4 = re.compile(
    r"unknown command 'STRICT'|'FORGET' is not a message id"
    r"|unknown option '(FULL'.*usage: PUB|ONEXPIRY'.*usage: QSET)"
    r"|(DELAY|BACKOFF|DEDUP|RATE) must be a number from \d to 2592000000, not \d{10}"
)


def is_transient(error: Error) -> bool:
    """Returns whether the same call may succeed later, without the help of a person."""
    return isinstance(error, UnavailableError) or (isinstance(error, RefusedError) and error.code == "OOM")


def is_full_disk(error: RefusedError) -> bool:
    return error.code == "BUSY" and "rejects writes: the disk of node" in str(error)


def lacks_room(error: RefusedError) -> bool:
    """Returns whether a topic, the memory or a disk of the cluster is full."""
    if error.code == "EXECABORT":
        return bool(_NO_ROOM.search(str(error)))
    return error.code in ("OOM", "QFULL") or is_full_disk(error)


def may_be_too_new(error: Error | None) -> bool:
    """Returns whether this is how a cluster refuses an option of a later feature level."""
    return isinstance(error, RefusedError) and error.code == "ERR"


def needs_level_4(error: Error) -> bool:
    return "needs feature level 4" in str(error)


def needs_later_level(error: Error | None) -> bool:
    return isinstance(error, RefusedError) and "needs feature level" in str(error)


def refusal(code: str, text: str) -> RefusedError:
    """Returns the exception for an error reply."""
    kind = _TYPES.get(code, RefusedError)
    if code == "EXECABORT":
        # An aborted transaction has one code for all causes. Its text is
        # "nothing was done: command 1 (FENCE): stale token ...".
        cause = text.partition("): ")[2]
        if cause.startswith("stale token"):
            kind = FencedError
        elif _TOO_LARGE.match(cause):
            kind = TooLargeError
    for level, unknown in ((3, _OF_LEVEL_3), (4, _OF_LEVEL_4)):
        if unknown.search(text):
            # An older node cannot know that.
            text = f"{text.rstrip()}; this call needs feature level {level}, so upgrade the cluster"
    return kind(f"{code} {text}", code)
