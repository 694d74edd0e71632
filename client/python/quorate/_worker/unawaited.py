"""Finds the calls of locks and steps that an async handler has made without `await`."""

import inspect
from collections.abc import Coroutine
from typing import Any, TypeVar

from .._errors import UsageError

T = TypeVar("T")
Calls = list[Any]
"""Native coroutines."""

NOT_AWAITED = "the handler has returned without waiting for job.lock or a step; await each call of it"


class UnawaitedCalls:
    def __init__(self, is_blocking: bool) -> None:
        self._is_blocking = is_blocking
        self._calls: Calls = []

    def note(self, call: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        if not self._is_blocking:
            calls = self._calls
            # Thousands of calls that have ended would keep the garbage collector busy.
            if calls and calls[-1].cr_frame is None:
                calls[-1] = call
            else:
                calls.append(call)
        return call

    def check(self) -> None:
        """Raises an error if a call has not begun."""
        if calls := self.set_aside():
            ignored = [call for call in calls if inspect.getcoroutinestate(call) == inspect.CORO_CREATED]
            for call in ignored:
                call.close()
            if ignored:
                raise UsageError(NOT_AWAITED)

    def set_aside(self) -> Calls:
        """Until `restore`, `check` looks only at later calls."""
        calls, self._calls = self._calls, []
        return calls

    def restore(self, calls: Calls) -> None:
        self._calls = calls
