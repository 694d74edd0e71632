"""What the deliveries of a running worker share."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from .._core import Core
from .._io.transport import Transport
from .commits import Committer
from .lease import JobLease
from .lock_waits import AppLocks
from .locks import ShardCheck
from .mistakes import Mistakes
from .pending import PendingResults
from .settings import Handler
from .steps.cache import EntryCache
from .supply import Supply


class PendingCommits(NamedTuple):
    results: PendingResults
    committer: Committer
    """It waits through `results`."""


@dataclass(kw_only=True)
class WorkerContext:
    core: Core
    transport: Transport
    timeout: float
    handler: Handler
    supply: Supply
    committer: Committer
    pending: PendingCommits | None
    """Only the workers of an app have this."""
    app_locks: AppLocks | None
    """Only the workers of an app have this."""
    mistakes: Mistakes
    shard_check: ShardCheck
    wake: Callable[[], None]
    """Makes the worker look at the time limits again."""
    fail: Callable[[BaseException], None]
    """Ends the worker with an error."""
    give_up: Callable[[JobLease], None]
    """Answers for a handler that still runs, and gives its slot to the next job."""
    forget_handler: Callable[[JobLease], None]
    """Stops counting a handler that was given up, because it will never run again."""
    entry_cache: EntryCache
    keeps_frames: bool
    """In a test, a debugger may want the variables of a handler that has failed."""
