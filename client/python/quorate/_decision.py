"""The outcome that the calls of a handler give to its delivery, before the handler has ended.

Invariant: the first `outcome` stands. Only `decide_wait` replaces it, because that reports what the
cluster has done already.
"""

from . import _outcomes as outcomes
from ._errors import UsageError
from ._job_lease import JobLease
from ._jobs import Suspended
from ._outcomes import Outcome
from ._transaction import HANDLER_HAS_ENDED


class Decision:
    outcome: Outcome | None = None
    is_closed = False
    """The handler has ended or was given up, so its calls decide nothing more."""

    def __init__(self, lease: JobLease) -> None:
        self._lease = lease

    def decide(self, outcome: Outcome) -> BaseException:
        """Returns the error that the call must raise."""
        with self._lease.keeper.transport.runtime.mutex:
            if self.outcome is None and not self.is_closed:
                self.outcome = outcome
                self._lease.may_take_next_delivery = False
        return (self.outcome or outcome).error or Suspended()

    def decide_wait(self, outcome: Outcome) -> BaseException:
        """Notes that QWAIT has ended the delivery. Returns the error that the call must raise."""
        with self._lease.keeper.transport.runtime.mutex:
            earlier = self.outcome
            if earlier and earlier.is_failure:
                text = f"waits, although its handler has a mistake: {earlier.error}"
                self.outcome = outcome._replace(log_text=text)
            elif not (earlier and isinstance(earlier.error, Suspended)):
                self.outcome = outcome
        return outcome.error or Suspended()

    def check_open(self) -> None:
        """Raises an error if no call may run a function or send a command any more."""
        if self.outcome:
            raise self.outcome.error or Suspended()
        if loss := self._lease.reason_of_loss():
            raise self.decide(outcomes.lost(self._lease, loss))
        if self.is_closed:
            raise UsageError(HANDLER_HAS_ENDED)
