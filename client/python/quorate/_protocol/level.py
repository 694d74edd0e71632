"""What a client knows of the feature level of its cluster.

The level can rise at any time. So a client sends the newest form of a command, and learns from a
refusal. For a moment it then goes straight to the older form.
"""

import math
from collections.abc import Awaitable, Callable
from typing import TypeVar

from .._errors import Error, RefusedError, has_cause
from .ports import clock

T = TypeVar("T")

_TRY_AGAIN_AFTER = 1.0


class Level:
    def __init__(self) -> None:
        self._refused = 0, -math.inf
        """The lowest level that the cluster has refused lately, and when."""

    def may_reach(self, level: int) -> bool:
        refused, refused_at = self._refused
        return level < refused or clock() >= refused_at + _TRY_AGAIN_AFTER

    def is_refused(self, level: int, error: Error | None) -> bool:
        """Takes the error of a request that needs `level`. Returns whether the cluster lacks it."""
        is_refused = has_cause(error, "needs_level")
        if is_refused and self.may_reach(level):
            self._refused = level, clock()
        return is_refused

    def forget(self) -> None:
        """The level may have risen since the last refusal."""
        self._refused = 0, -math.inf

    async def choose(self, level: int, new: Callable[[], Awaitable[T]], old: Callable[[], Awaitable[T]]) -> T:
        """Calls `new`, which needs `level`; or `old`, if the cluster lacks it."""
        if self.may_reach(level):
            try:
                return await new()
            except RefusedError as error:
                if not self.is_refused(level, error):
                    raise
        return await old()
