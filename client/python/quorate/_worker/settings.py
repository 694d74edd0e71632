"""The options of a worker, after they are checked."""

import math
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._core import Core
from .._errors import UsageError
from .._locks import AsyncLock
from .._messages import Source
from .job import Job
from .lease import JobLease
from .rules.outcome import Outcome


class TaskSettings(NamedTuple):
    """What the worker of a task has beyond a plain one."""

    keep_ms: int
    encode_result: Callable[[object], bytes]
    on_start: Callable[[], Coroutine[Any, Any, None]]
    on_outcome: Callable[[JobLease, Outcome], None]


@dataclass(kw_only=True)
class Handler:
    """The function of the application, and how it is called."""

    function: Callable[[Job], Awaitable[object]]
    is_json: bool
    time_limit: float
    results_in_history: bool
    task: TaskSettings | None = None
    lock_wait: float = math.inf
    """Only an app sets it."""
    is_blocking: bool = False
    present: Callable[[Coroutine[Any, Any, object]], object] = lambda call: call
    """Gives a call to the function: as an awaitable, or as its result if the function blocks."""
    present_lock: Callable[[Coroutine[Any, Any, AsyncLock]], object] = lambda call: call


@dataclass(frozen=True, kw_only=True)
class WorkerSettings:
    core: Core
    timeout: float
    handler: Handler
    source: Source
    concurrency: int
    lease: float
    grace: float


def check_concurrency(concurrency: object) -> None:
    if isinstance(concurrency, bool) or not isinstance(concurrency, int) or concurrency < 1:
        raise UsageError(f"concurrency must be 1 or more, not {concurrency!r}")
