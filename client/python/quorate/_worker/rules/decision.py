"""Which outcome counts if the calls of a handler give several to its delivery: the first one."""

from .outcome import Outcome


class Decision:
    outcome: Outcome | None = None
    is_closed = False
    """The handler has ended or was given up, so its calls decide nothing more."""
    is_open = True
    """There is no outcome, and the decision is not closed."""
    refused_calls = 0
    """A task that outlives its handler adds to the same count."""
    _is_overruled = False

    def decide(self, outcome: Outcome) -> Outcome:
        """Returns the outcome whose error the call must raise."""
        if self.is_open:
            self.outcome, self.is_open = outcome, False
        return self.outcome or outcome

    def overrule(self, outcome: Outcome) -> Outcome | None:
        """Takes what the cluster has done already. Returns the failure that this replaces."""
        if self._is_overruled:
            return None
        earlier, self.outcome = self.outcome, outcome
        self._is_overruled, self.is_open = True, False
        return earlier if earlier and earlier.is_failure else None

    def close(self) -> None:
        self.is_closed, self.is_open = True, False

    def standing(self, *, has_cause: bool) -> Outcome | None:
        """Returns None if the end of the handler decides. See `Outcome.is_provisional`."""
        return None if has_cause and self.outcome and self.outcome.is_provisional else self.outcome
