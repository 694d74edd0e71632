"""The locks that the jobs of a worker take with `Job.lock`. Each ends with its job."""

import contextlib
from collections.abc import Callable, Iterator

from ._arguments import shown, word
from ._core import Core
from ._countdown import Countdown
from ._errors import DeadlockError, Error, FencedError, LockLostError, UsageError
from ._jobs import Job, JobLease, LockOptions, label_of
from ._locks import AsyncLock
from ._protocol.request import Request, Resend
from ._protocol.routing import shard_of, tag_of, topic_name


class JobLocks:
    def __init__(self, core: Core, timeout: float, on_resume: Callable[[], None]) -> None:
        """`on_resume` is called when the time limit of a job runs again after a wait."""
        self.held: dict[JobLease, dict[bytes, AsyncLock]] = {}
        self._core = core
        self._transport = core.transport
        self._timeout = timeout
        self._on_resume = on_resume
        self._shards: int | None = None

    async def take(self, job: Job, name: bytes, options: LockOptions) -> AsyncLock:
        held = self.held.get(job._lease, {})
        lock = AsyncLock(
            self._core,
            self._timeout,
            name,
            ttl=job._lease.ttl if options.ttl is None else options.ttl,
            wait=options.wait,
            shared=options.shared,
            slots=options.slots,
            # One owner for all, so that the cluster detects a deadlock.
            owner=next((lock.owner for lock in held.values()), None),
            job=job._lease,
        )
        if name in held:
            if held[name]._terms.mode != lock._terms.mode:
                raise UsageError(f"the job holds {shown(name)!r} in another mode; always use the same one")
            return held[name]
        with self._pausing(job._lease.countdown):
            await self._check_shard(topic_name(job.topic), name)
            job._lease.lacks_lock = True
            try:
                await lock.__aenter__()
            except Error:
                if not job.lost:
                    raise
            job._lease.lacks_lock = False
        with self._transport.runtime.mutex:
            if job.lost:
                lock._drop()
                raise LockLostError(f"{label_of(job)} is over, so it cannot take a lock")
            self.held.setdefault(job._lease, {})[name] = lock
            job.transaction.fence(lock)
        return lock

    def release(self, lease: JobLease) -> None:
        """It needs the mutex."""
        for lock in self.held.pop(lease, {}).values():
            lock._drop()

    async def explain(self, error: BaseException, job: Job) -> bool:
        """A deadlock of the job's locks, or the loss of one, is not the fault of the job."""
        # A handler that releases its lock itself would be fenced in each attempt.
        locks = [lock for lock in self.held.get(job._lease, {}).values() if lock._is_in_use]
        if not isinstance(error, (FencedError, LockLostError)):
            return bool(locks) and isinstance(error, DeadlockError)
        for lock in locks:
            # The refusal can arrive before the news of the loss.
            fence = Request([b"FENCE", word(lock.name), word(lock.token)], Resend.READ)
            with contextlib.suppress(Error):
                if lock.lost or not await self._transport.send(fence, self._timeout):
                    return True
        return False

    async def _check_shard(self, topic: bytes, name: bytes) -> None:
        if tag_of(name) == tag_of(topic):
            return
        if self._shards is None:
            # SHARDS needs all rights. If no session is free, the commit still refuses the name.
            with contextlib.suppress(Error):
                opening = Request([b"SESSION", b"OPEN"], Resend.READ)
                opening.undo = self._close_session
                reply = await self._transport.send(opening, self._timeout)
                self._shards = reply[1]
                self._close_session(reply)
        if self._shards and shard_of(name, self._shards) != shard_of(topic, self._shards):
            fault = f"the lock {shown(name)!r} is in another shard than the topic {shown(topic)!r}"
            raise UsageError(f"{fault}; begin its name with {{{shown(tag_of(topic))}}}")

    def _close_session(self, opened: list[int]) -> None:
        self._transport.clean_up(Request([b"SESSION", b"CLOSE", word(opened[0])], Resend.READ), self._timeout)

    @contextlib.contextmanager
    def _pausing(self, countdown: Countdown | None) -> Iterator[None]:
        """Otherwise a dead holder of a lock would make dead letters of all jobs that wait."""
        if countdown:
            with self._transport.runtime.mutex:
                countdown.pause()
        try:
            yield
        finally:
            if countdown:
                with self._transport.runtime.mutex:
                    countdown.resume()
                self._on_resume()
