"""What each language has beyond the constructs that all have."""

from dataclasses import dataclass

from program import Combinator, Wrapper


@dataclass(frozen=True, kw_only=True)
class Dialect:
    wrappers: tuple[Wrapper, ...]
    combinators: tuple[Combinator, ...] = ("all", "first", "group")
    has_event_loop: bool = False
    """Branches begin in their order, and each runs until it waits."""
    has_tasks: bool = False
    """A cancellation is an exception, and a group wraps the errors of its branches."""
    has_contexts: bool = False
    """A cancellation lasts, so each later call fails too."""
    has_ownership: bool = False
    """Each call borrows the job. A cancellation drops a future, which then runs no further code."""

    @property
    def cancels(self) -> bool:
        return self.has_tasks or self.has_contexts or self.has_ownership


_COMMON: tuple[Wrapper, ...] = ("long_timeout", "short_timeout", "task", "background")
_CANCELLING: tuple[Wrapper, ...] = (*_COMMON, "cancel", "cancelled", "shield")
DIALECTS = {
    "python": Dialect(wrappers=_COMMON),
    "asyncio": Dialect(wrappers=(*_CANCELLING, "unawaited", "thread"), has_event_loop=True, has_tasks=True),
    "typescript": Dialect(
        wrappers=(*_COMMON, "unawaited"), combinators=("all", "first", "group", "any"), has_event_loop=True
    ),
    "go": Dialect(wrappers=_CANCELLING, has_contexts=True),
    # A `shield` would be the same as a `task`.
    "rust": Dialect(
        wrappers=(*_COMMON, "cancel", "cancelled", "unawaited", "thread"),
        combinators=("all", "first", "group", "any"),
        has_ownership=True,
    ),
}
WITH_PLAIN_STEPS = ("python", "asyncio", "typescript", "go")
"""These have steps also without tasks."""
