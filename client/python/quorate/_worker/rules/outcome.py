"""The ways in which a delivery can end, and the answer that the cluster gets for each."""

from typing import Literal, NamedTuple

from ..._arguments import Duration

NackKind = Literal[
    "returned", "postponed", "lock_lost", "lock_busy", "no_room", "retry", "failed", "rejected"
]
Kind = Literal["done", "committed", "waiting", "lost"] | NackKind

_DELAY_MAX = 300


class Nack(NamedTuple):
    delay: Duration | None = None
    backoff: bool = False
    """The cluster chooses the delay."""
    keep: bool = False
    dead: bool = False
    reason: str | None = None


class Outcome(NamedTuple):
    kind: Kind
    error: BaseException | None = None
    """Why the job is not done."""
    nack: Nack | None = None
    log_text: str | None = None
    """Follows the name of the job in the log."""
    logs_traceback: bool = False
    is_provisional: bool = False
    """A step was cancelled. The cause of the cancellation replaces this outcome, if it is known."""

    @property
    def needs_ack(self) -> bool:
        return self.kind == "done"

    @property
    def is_failure(self) -> bool:
        return self.nack is not None and not self.nack.keep

    def fails_for_good(self, is_last_attempt: bool) -> bool:
        return self.nack is not None and self.is_failure and (self.nack.dead or is_last_attempt)


def nack_for(
    kind: Kind, reason: str | None, delay: Duration | None, attempt: int, is_dead_letter: bool, random: float
) -> Nack | None:
    match kind:
        case "returned" | "postponed":
            return Nack(keep=True, delay=delay)
        case "lock_lost":
            return Nack(keep=True, delay=doubled_delay(0, random))
        case "lock_busy":
            return Nack(keep=True, delay=delay, reason=reason)
        case "no_room":  # As a failure, a full node would turn healthy jobs into dead letters.
            return Nack(keep=True, delay=doubled_delay(attempt - 1, random), reason=reason)
        case "retry":
            return Nack(delay=delay, reason=reason)
        case "rejected" if not is_dead_letter:  # A dead letter cannot become one again.
            return Nack(dead=True, reason=reason)
        case "failed" | "rejected":
            return Nack(backoff=True, reason=reason)
    return None


def doubled_delay(times: int, random: float) -> float:
    """`random`, from 0 to 1, adds jitter. Without it, jobs that end together return together."""
    return min(2.0 ** min(times, 10) * (1 + random / 4), _DELAY_MAX)
