"""A command during all attempts to execute it."""

import enum
import math
from collections.abc import Callable
from typing import Any

from .._errors import Error, InDoubtError, TooLargeError

# A node closes the connection after a larger request, so that one must not be sent.
_BYTES_MAX = (8 << 20) + (64 << 10)
_WORDS_MAX = 1 << 20


class Resend(enum.Enum):
    """Whether a request may be sent again if an earlier attempt may have arrived."""

    READ = enum.auto()
    """Yes. It changes nothing, or its sender undoes it after a failure. It is never in doubt."""
    REPEAT = enum.auto()
    """Yes. Two executions have the effect of one."""
    SESSION = enum.auto()
    """Only in the same client session."""
    NEVER = enum.auto()


class Request:
    """The sender sets the first group of fields, and the channel the others."""

    deadline = math.inf
    is_urgent = False
    """A renewal: it passes the queue, and the channel checks a node that does not answer it."""
    wait_max = math.inf
    """The longest wait of one attempt. The next attempt replaces it before it ends."""
    is_probe = False
    """It fails as soon as each node was tried in vain."""
    is_optional = False
    """Each refusal is final, and is no reason to check or leave the node."""
    uses_database_0 = False
    reports_full_disk = False
    """The BUSY of a full disk is final, because the sender decides how long it waits for room."""
    on_done: Callable[[Request], None] | None = None
    undo: Callable[[Any], None] | None = None
    """Gets a successful reply that the caller no longer takes."""
    wake: Callable[[], None] | None = None

    is_done = False
    reply: Any = None
    error: Error | None = None
    is_sent = False
    """An attempt on the present connection is unanswered."""
    maybe_applied = False
    """An earlier attempt may have taken effect."""
    sent_at = 0.0
    """The time of the last attempt."""
    first_sent_at: float | None = None
    """The time of the first attempt on the present connection."""
    needs_brake = False
    """Its next attempt may be one of many repetitions."""
    refusals = 0
    last_refusal = ""
    """The reason why it has to be tried again."""
    leaderless_shard: int | None = None
    """The shard that had no leader for the last attempt. Waits and renewals do not set it."""
    wait_until: float | None = None
    shard = 0
    session_id: int | None = None
    seq: int | None = None

    def __init__(
        self, words: list[bytes], resend: Resend, name: bytes = b"", *, wait: float = 0, wait_index: int = 0
    ) -> None:
        """`name` selects the shard of the session. `wait` is how long the command may wait in the
        cluster, and `wait_index` the position of the word that gets the remainder of this time.
        """
        if (size := sum(map(len, words))) > _BYTES_MAX or len(words) > _WORDS_MAX:
            limits = f"a request may have 8 MiB and {_WORDS_MAX} arguments"
            raise TooLargeError(f"TOOBIG {size} bytes in {len(words)} arguments; {limits}", "TOOBIG")
        self.words = words
        self.size = size
        self.resend = resend
        self.name = name
        self.wait = wait
        self.wait_index = wait_index

    def in_database_0(self) -> Request:
        """For the keys that belong to a topic, which the clients of all databases share."""
        self.uses_database_0 = True
        return self

    def begin_attempt(self, now: float) -> None:
        self.is_sent = True
        self.sent_at = now
        if self.first_sent_at is None:
            self.first_sent_at = now
        if self.wait_index and self.wait_until is not None:
            rest = min(self.wait_until - now, self.wait_max)
            self.words[self.wait_index] = b"%d" % max(1, math.ceil(rest * 1000))

    def end_unsent(self, error: Error) -> None:
        """Ends a request that no channel has."""
        self.is_done, self.error = True, error
        if self.on_done:
            self.on_done(self)

    def failure(self, error: Error) -> Error:
        """Returns `error`, which promises that the request had no effect, only if that is known."""
        if (self.maybe_applied or self.is_sent) and self.resend is not Resend.READ:
            return InDoubtError(f"the outcome is unknown: {error}")
        return error

    def result(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.reply


def waiting(words: list[bytes], option: bytes, wait: float) -> Request:
    """Returns a request with an option such as WAIT. A later attempt waits only for the rest."""
    if not wait:
        return Request(words, Resend.READ)
    return Request([*words, option, b""], Resend.READ, wait=wait, wait_index=len(words) + 1)
