"""What the deliveries of one handler share during a run."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from .._io.transport import Transport
from .commits import Committer
from .lease import JobLease
from .locks import ShardCheck
from .pending import PendingResults
from .rules.outcome import Outcome
from .settings import Binding, Handler
from .slots import Slots
from .steps.cache import EntryCache
from .supply import Supply


class Supervisor(Protocol):
    """What a delivery asks of the threads or tasks of its run."""

    def give_up_loop(self, lease: JobLease) -> None:
        """Answers for a handler that still runs, and gives its slot to the next job."""

    def forget_overrun(self, lease: JobLease) -> None:
        """Stops counting a handler that was given up, because it will never run again."""


@dataclass(kw_only=True)
class WorkerContext:
    client: Binding
    transport: Transport
    handler: Handler
    slots: Slots
    supply: Supply
    supervisor: Supervisor
    committer: Committer
    pending: PendingResults
    pending_committer: Committer
    """It waits through `pending`."""
    shard_check: ShardCheck
    entry_cache: EntryCache
    fail: Callable[[BaseException], None]
    """Ends the run with an error."""
    is_ending: Callable[[], bool]
    on_outcome: Callable[[JobLease, Outcome], None] | None
    """Only `run_until_empty` has it. A debugger may then want the variables of a failed handler."""
    has_warned_of_unsent: bool = False
