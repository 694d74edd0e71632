"""Gives each job what a task of its own would give it, without the cost of a task."""

import asyncio
import sys
import types
import weakref
from collections.abc import Awaitable, Callable, Generator
from contextvars import Context
from typing import Any

from .._io.event_loop import keep_for_ever

# Without reference counts, as in PyPy, no two traces are equal.
_count_references: Callable[[object], object] = getattr(sys, "getrefcount", lambda _: object())


@types.coroutine
def in_context(
    context: Context, work: Awaitable[object], is_dropped: Callable[[], bool]
) -> Generator[Any, Any, bool]:
    """Runs `work` with these context variables. Returns whether it has let other tasks run."""
    steps, has_suspended = work.__await__(), False
    try:
        awaited = context.run(steps.send, None)
        has_suspended = True
        while True:
            resume: Callable[[Any], Any]
            try:
                resume, value = steps.send, (yield awaited)
            except BaseException as error:
                resume, value = steps.throw, error
            if is_dropped():
                keep_for_ever(steps)
                return True
            awaited = context.run(resume, value)
    except StopIteration:
        return has_suspended


def traces_on(task: asyncio.Task[Any]) -> object:
    """The result changes if code keeps or cancels the running task.

    Two results are comparable only if the task has not suspended in between, because the event loop
    has references too.
    """
    return _count_references(task), weakref.getweakrefcount(task), getattr(task, "_must_cancel", None)
