"""Gives each job context variables of its own, without the cost of a task."""

import types
from collections.abc import Awaitable, Callable, Generator
from contextvars import Context, ContextVar
from typing import Any, NamedTuple

from ._transaction import Transaction


class CurrentJob(NamedTuple):
    transaction: Transaction
    warn_of_early_release: Callable[[], None]
    """Called if a lock under which the transaction has grown ends before the commit."""


current_job: ContextVar[CurrentJob | None] = ContextVar("job", default=None)


@types.coroutine
def in_context(context: Context, work: Awaitable[object]) -> Generator[Any, Any, None]:
    steps = work.__await__()
    try:
        awaited = context.run(steps.send, None)
        while True:
            resume: Callable[[Any], Any]
            try:
                resume, value = steps.send, (yield awaited)
            except BaseException as error:
                resume, value = steps.throw, error
            awaited = context.run(resume, value)
    except StopIteration:
        return
