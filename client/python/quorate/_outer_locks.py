"""Knows which locks cannot be released while a call waits. The cluster finds deadlocks with them.

Invariant: a lock counts only in the thread or task that has entered its `with` block. A task that
the block has started may outlive it, and a lock from `acquire` may be released by anyone. To name
such a lock would report a deadlock where there is none.
"""

import asyncio
import threading
import weakref
from contextvars import ContextVar
from typing import NamedTuple

from ._io.transport import Transport
from ._leases import LockLease
from ._worker.mistakes import current_job

_WITHIN_MAX = 16


class _Block(NamedTuple):
    caller: tuple[int, int]
    lease: weakref.ref[LockLease]


# A pool may run the next request in the thread whose last request is still inside its block, as
# FastAPI does with dependencies. Each request has its own context.
_blocks: ContextVar[tuple[_Block, ...]] = ContextVar("lock_blocks", default=())


def enter_block(lease: LockLease) -> None:
    """The block counts until its lease ends, which may happen in another context."""
    open_blocks = (block for block in _blocks.get() if _held_lease(block))
    _blocks.set((*open_blocks, _Block(_caller(), weakref.ref(lease))))


def outer_locks(transport: Transport, *, with_job: bool) -> list[LockLease]:
    """Returns the innermost locks around the caller that a request of `transport` can name."""
    job, caller = current_job.get(), _caller()
    leases = job.locks_around_caller() if job and with_job else []
    leases += filter(None, (_held_lease(block) for block in _blocks.get() if block.caller == caller))
    # In another cluster, the same name and token would be those of a stranger.
    return [lease for lease in leases if transport.has_same_user(lease.keeper.transport)][-_WITHIN_MAX:]


def _held_lease(block: _Block) -> LockLease | None:
    lease = block.lease()
    if lease is None or lease.loss is not None or lease.keeper.transport.runtime.is_inherited:
        return None
    return lease


def _caller() -> tuple[int, int]:
    return threading.get_ident(), id(asyncio._get_running_loop() and asyncio.current_task())
