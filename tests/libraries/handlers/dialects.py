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

    @property
    def cancels(self) -> bool:
        return self.has_tasks or self.has_contexts


_COMMON: tuple[Wrapper, ...] = ("long_timeout", "short_timeout", "task", "background")
_CANCELLING: tuple[Wrapper, ...] = (*_COMMON, "cancel", "cancelled", "shield")
DIALECTS = {
    "python": Dialect(wrappers=_COMMON),
    "asyncio": Dialect(wrappers=(*_CANCELLING, "unawaited", "thread"), has_event_loop=True, has_tasks=True),
    "typescript": Dialect(
        wrappers=(*_COMMON, "unawaited"), combinators=("all", "first", "group", "any"), has_event_loop=True
    ),
    "go": Dialect(wrappers=_CANCELLING, has_contexts=True),
}
