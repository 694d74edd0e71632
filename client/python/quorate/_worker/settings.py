"""A handler with its options, and the client that runs it."""

import math
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

from .._arguments import Duration, Name, positive_seconds, shown, word
from .._core import Core
from .._errors import UsageError
from .._locks import AsyncLock
from .._messages import Source
from .._tasks.task import Task
from .job import Job

AnyTask = Task[Any, Any, Any]

# Kubernetes kills a process 30 s after SIGTERM, and a stop needs some time after its grace.
GRACE = 20


class Binding(NamedTuple):
    """What an app needs from its client."""

    core: Core
    timeout: float
    task_job: Callable[[AnyTask, Job], object]
    """Returns what the handler of a task gets."""
    is_blocking: bool = False
    present: Callable[[Coroutine[Any, Any, object]], object] = lambda call: call
    """Gives a call to a handler: as an awaitable, or as its result if the handler blocks."""
    present_lock: Callable[[Coroutine[Any, Any, AsyncLock]], object] = lambda call: call


class Handler:
    """A function of the application with its checked options."""

    def __init__(
        self,
        jobs: AnyTask | Name,
        function: Callable[[Any], Any],
        *,
        concurrency: int | None,
        lease: Duration,
        detached: bool,
        time_limit: Duration | None,
        lock_wait: Duration | None = None,
        group: Name | None = None,
        json: bool = False,
        results_in_history: bool = False,
    ) -> None:
        self.task = jobs if isinstance(jobs, Task) else None
        if not callable(function):
            raise TypeError(f"a handler must be a function, not {function!r}")
        if self.task and (group is not None or json or results_in_history):
            raise UsageError("group, json and results_in_history are for plain topics; pass task.topic")
        self.function = function
        self.concurrency = None if concurrency is None else checked_concurrency(concurrency)
        self.lease = positive_seconds("lease", lease)
        self.time_limit = math.inf if time_limit is None else positive_seconds("time_limit", time_limit)
        self.lock_wait = math.inf if lock_wait is None else positive_seconds("lock_wait", lock_wait)
        self.source = Source(topic_of(jobs), None if group is None else word(group), self.lease, detached)
        self.is_json = json
        self.results_in_history = self.task._retention.has_history if self.task else results_in_history


def topic_of(jobs: AnyTask | Name) -> bytes:
    if not isinstance(jobs, Task | str | bytes | bytearray | memoryview):
        raise TypeError(f"expected a quorate.Task or the name of a topic, not {type(jobs).__name__}")
    return jobs._retention.topic if isinstance(jobs, Task) else word(jobs)


def label_of(jobs: AnyTask | Name) -> str:
    return f"the {'task' if isinstance(jobs, Task) else 'topic'} {shown(topic_of(jobs))!r}"


def checked_concurrency(concurrency: object) -> int:
    if isinstance(concurrency, bool) or not isinstance(concurrency, int) or concurrency < 1:
        raise UsageError(f"concurrency must be 1 or more, not {concurrency!r}")
    return concurrency
