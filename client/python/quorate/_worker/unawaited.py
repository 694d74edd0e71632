"""Finds the calls of locks and steps that an async handler has made without `await`."""

import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine, Generator
from types import CoroutineType
from typing import Any, TypeVar

from .._errors import UsageError

T = TypeVar("T")
Calls = list[Any]
"""Native coroutines."""

NOT_AWAITED = "the handler has returned without waiting for job.lock or a step; await each call of it"


class JobCall(Coroutine[Any, Any, T]):
    """A coroutine that reports a test of itself, as in `if job.wait_for("approval"):`."""

    __slots__ = ("__weakref__", "_call", "_on_test")

    def __init__(self, call: Coroutine[Any, Any, T], on_test: Callable[[], None]) -> None:
        self._call = call
        self._on_test = on_test

    def __bool__(self) -> bool:
        # In newer versions of Python, the repr of a task tests its coroutine.
        if sys._getframe(1).f_globals.get("__package__") != "asyncio":
            self._on_test()
        return True

    def __eq__(self, other: object) -> bool:
        # A search in a list of calls compares them with each other, which is no mistake.
        if not isinstance(other, Awaitable):
            self._on_test()
        return True if self is other else NotImplemented

    __hash__ = object.__hash__

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Without this, a program that asks `inspect.iscoroutine` would not await the call."""
        return CoroutineType

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)

    def __repr__(self) -> str:
        return repr(self._call)

    def __await__(self) -> Generator[Any, None, T]:
        return self._call.__await__()

    def send(self, value: Any) -> Any:
        return self._call.send(value)

    def throw(self, *error: Any) -> Any:
        return self._call.throw(*error)

    def close(self) -> None:
        self._call.close()


class UnawaitedCalls:
    def __init__(self, is_blocking: bool, on_test: Callable[[], None]) -> None:
        self._is_blocking = is_blocking
        self._on_test = on_test
        self._calls: Calls = []

    def note(self, call: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        if self._is_blocking:
            return call
        calls = self._calls
        # Thousands of calls that have ended would keep the garbage collector busy.
        if calls and calls[-1].cr_frame is None:
            calls[-1] = call
        else:
            calls.append(call)
        return JobCall(call, self._on_test)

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
