"""What the handler of a worker gets, and the exceptions with which it steers a retry."""

from dataclasses import dataclass, field

from ._arguments import Duration, millis
from ._leases import Lease
from ._messages import Message
from ._transaction import Transaction


@dataclass(frozen=True)
class Job(Message):
    """A message that a worker has given to its handler."""

    _lease: Lease = field(repr=False, compare=False)
    transaction: Transaction = field(default_factory=Transaction, repr=False, compare=False)
    """Commits together with the acknowledgement when the handler returns, and so exactly once."""

    @property
    def lost(self) -> bool:
        """True if the worker has learned that it no longer has the job. The handler may give up."""
        return self._lease.reason_of_loss() is not None


class Retry(Exception):
    """Raise it in a handler to let the job fail, and run again after `delay`. Nothing is logged."""

    def __init__(self, delay: Duration) -> None:
        millis("delay", delay)
        super().__init__(delay)
        self.delay = delay


class Reject(Exception):
    """Raise it in a handler to make the job a dead letter at once."""
