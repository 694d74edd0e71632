"""The lease of a running job, and what the cluster has said about its delivery."""

from typing import Any

from .._arguments import shown, word
from .._errors import JobGoneError
from .._jobs.format import IDENTITY_HEADER, RESULT_HEADER, idempotency_key, uuid_of
from .._leases import Lease
from .._messages import Message, extend_words, receipt
from .._protocol.ports import clock
from .rules.outcome import Nack


class JobLease(Lease):
    message: Message
    """A later delivery replaces it if the job comes to this worker again while it still runs."""
    row: dict[str, Any]
    """The map of FETCH FULL."""
    handler: int
    """The position of its handler in the run."""
    tenant: bytes | None = None
    received_at: float
    begun_at: float
    is_decided = may_be_waiting = False
    """After a call's outcome or a QWAIT, the handler must not take over a later delivery."""
    commits_late = False
    """The handler has returned when the renewal was overdue."""
    told_loss: str | None = None
    """The loss that the handler has seen. It may have left work undone, so nothing may commit."""
    announced_nack: Nack | None = None
    """The log and the listeners are told of this answer, so a stop must not send another one."""
    has_written_progress = False
    _had_failures = False

    @property
    def label(self) -> str:
        return f"job {self.message.id} of {shown(self.message.topic)!r}"

    @property
    def job_key(self) -> tuple[bytes, int]:
        return self.message.topic, self.message.id

    def tell_loss(self) -> bool:
        """Returns whether the job is lost, for a handler that asks."""
        self.told_loss = self.reason_of_loss()
        return self.told_loss is not None

    def loss_error(self, why: str) -> JobGoneError:
        return JobGoneError(f"the worker no longer has {self.label}: {why}", why)

    def has_result(self) -> bool:
        """Returns whether anybody has asked for the value of the handler."""
        is_asked_for = RESULT_HEADER in self.row["headers"] or "parent" in self.row
        return is_asked_for and not self.is_dead_letter()

    def identity(self) -> bytes:
        """Returns the text from which the identities of the job's children follow."""
        row, message = self.row, self.message
        own = word(row["salt"]), message.topic, message.group or b"default", word(row["first_id"])
        return row["headers"].get(IDENTITY_HEADER) or uuid_of(*own).encode()

    def idempotency_key(self, label: bytes) -> str:
        row, topic, group = self.row, self.message.topic, self.message.group or b"default"
        if identity := row["headers"].get(IDENTITY_HEADER):
            return uuid_of(identity, topic, group, label)
        return idempotency_key(row["salt"], topic, group, row["first_id"], label)

    def is_dead_letter(self) -> bool:
        return self.row["max_deliver"] is None

    def is_last_attempt(self) -> bool:
        return bool(self.row["failures"] + 1 >= (self.row["max_deliver"] or 0) > 0)

    def forget_failures(self) -> None:
        """Follows the cluster, which resets the count of failures when a job stores a step."""
        self._had_failures |= self.row["failures"] > 0
        self.row["failures"] = 0

    def is_at_risk_in_crash(self) -> bool:
        """Returns whether a crash of this process could make the job a dead letter."""
        return (
            bool(self._had_failures or self.row["failures"] or "suspect" in self.row)
            or self.is_last_attempt()
        )

    def delivery_words(self) -> list[bytes]:
        return [self.message.topic, receipt(self.message)]

    def job_option(self) -> list[bytes]:
        """Returns the option with which SET binds a key to this job."""
        return [b"JOB", self.message.topic, word(self.message.id)]

    def renewal_words(self) -> list[bytes]:
        return extend_words(self.message, self.ttl)

    def may_take_next_delivery(self) -> bool:
        if self.is_decided or self.may_be_waiting:
            return False
        # The reply to the overdue renewal may arrive before the delivery that it is too late for.
        return not self.told_loss if self.commits_late else not self.loss and self.is_overdue()

    def is_overdue(self) -> bool:
        return clock() > self.renew_at + self.ttl / 2
