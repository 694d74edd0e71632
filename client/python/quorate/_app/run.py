"""One run of an app: the set-up of its topics, its schedules, its health and its stop."""

import asyncio
import contextlib
import functools
import logging
import math
from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from .._errors import AuthError, Error, lacks_room
from .._io.multiplexer import Multiplexer
from .._messages import is_drained
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._schedules import Plan, Ticker
from .._worker.commits import Committer
from .._worker.context import WorkerContext
from .._worker.lease import JobLease
from .._worker.locks import ShardCheck
from .._worker.pending import PendingResults
from .._worker.rules.outcome import Outcome
from .._worker.rules.room import RoomWait
from .._worker.settings import AnyTask, Binding, Handler
from .._worker.slots import Slots
from .._worker.steps.cache import EntryCache
from .health import Health
from .pool import OVERRUNS_MAX, Pool
from .presence import Presence
from .stop_signals import restore_after_signal

# Kubernetes gives a probe one second.
READY_WITHIN = 0.8
_BLOCKED_FOR_MAX = 10.0
_SETTLE_WITHIN = 3.0
_SET_UP_PAUSE = 1.0
_ASK_EMPTY_AFTER = 0.02
_STALL_CHECK_INTERVAL = 1.0

log = logging.getLogger("quorate")


class RunSettings(NamedTuple):
    client: Binding
    handlers: list[Handler]
    plans: list[Plan]
    concurrency: int
    grace: float
    health_address: str | None
    on_outcome: Callable[[JobLease, Outcome], None] | None = None
    """With this, the run is that of a test, and ends when no job is left."""


class Run:
    def __init__(self, settings: RunSettings, is_stop_requested: Callable[[], bool]) -> None:
        client = settings.client
        self._settings = settings
        self._is_stop_requested = is_stop_requested
        self._timeout, self._grace = client.timeout, settings.grace
        self._transport = transport = client.core.transport
        self.runtime = transport.runtime
        self.event = self.runtime.event()
        self._error: BaseException | None = None
        self._presence: Presence | None = None
        self._tasks = [handler.task for handler in settings.handlers if handler.task]
        self._set_up_fault = "the topics are not set up yet" if self._tasks else None
        self._has_ended = False
        # Results call listeners of the application, and a slow one must not delay the schedules.
        self._results, self._schedules = Multiplexer(transport), Multiplexer(transport)
        self._tickers = [Ticker(transport, plan, self._timeout, self._schedules) for plan in settings.plans]
        with self.runtime.mutex:
            self._slots = Slots(client, settings.handlers, settings.concurrency, self.event.set)
            self.runtime.background_users += 1
            self.runtime.attend()
        self._pool = Pool(self._slots, self._is_ending, self._fail)
        pending, entry_cache = PendingResults(transport, self._results), EntryCache()
        shard_check = ShardCheck(transport, self._timeout)
        for handler, supply in zip(settings.handlers, self._slots.supplies, strict=True):
            room = RoomWait(0 if settings.on_outcome else handler.lease)
            new_committer = functools.partial(Committer, client.core, self._timeout, room, self._is_ending)
            context = WorkerContext(
                client=client,
                transport=transport,
                handler=handler,
                slots=self._slots,
                supply=supply,
                supervisor=self._pool,
                committer=new_committer(transport),
                pending=pending,
                pending_committer=new_committer(pending),
                shard_check=shard_check,
                entry_cache=entry_cache,
                fail=self._fail,
                is_ending=self._is_ending,
                on_outcome=settings.on_outcome,
            )
            self._pool.contexts.append(context)

    async def until_stopped(self) -> None:
        try:
            self._start()
            while not (self._is_ending() or self._slots.error):
                await self.event.wait(self._pool.end_late_jobs())
                self._pool.fill()
            await self._drain()
            self._pool.return_running_jobs()
            until = clock() + _SETTLE_WITHIN
            while any(supply.committing for supply in self._slots.supplies) and clock() < until:
                await self.event.wait(until)
        finally:
            self._abort()
        await self._transport.settle(clock() + min(self._timeout, _SETTLE_WITHIN))
        if error := self._error or self._slots.error:
            raise error

    @contextlib.asynccontextmanager
    async def in_background(self, label: str) -> AsyncIterator[None]:
        errors: list[BaseException | None] = []
        ended = self.runtime.event()

        async def work() -> None:
            try:
                await self.until_stopped()
                errors.append(None)
            except BaseException as error:
                if not isinstance(error, asyncio.CancelledError | GeneratorExit):
                    log.error(
                        "%s has ended: %s", label, error if isinstance(error, Exception) else repr(error)
                    )
                errors.append(error)
            ended.set()

        async def until_ended() -> None:
            while not errors:
                await ended.wait(math.inf)

        self.runtime.spawn(work(), "quorate-worker")
        try:
            yield
        finally:
            self._stop()
            try:
                await until_ended()
            finally:
                self._grace = 0
                self.event.set()
        if errors[0]:
            raise errors[0]

    # Health

    def why_not_alive(self) -> str | None:
        """Is safe in any thread."""
        with self.runtime.mutex:
            if error := self._error or self._slots.error:
                return f"the app has failed with {type(error).__name__}"
            if self._has_ended:
                return "the app is not running"
            if len(self._pool.overruns) > OVERRUNS_MAX:
                return f"{len(self._pool.overruns)} handlers are still running past their time limits"
            return self._why_blocked()

    def _why_blocked(self) -> str | None:
        for delivery in self._pool.deliveries.copy().values():
            if clock() > delivery.deadline + _BLOCKED_FOR_MAX:
                return f"the event loop is blocked beyond the time limit of {delivery.lease.label}"
        return None

    async def health(self) -> Health:
        if reason := self.why_not_alive():
            return Health(alive=False, ready=False, reason=reason)
        reason = await self._why_not_ready()
        return Health(alive=True, ready=not reason, reason=reason)

    async def _why_not_ready(self) -> str | None:
        if self._is_ending():
            return "the app is stopping"
        if self._set_up_fault:
            return self._set_up_fault
        info = Request([b"QINFO", self._settings.handlers[0].source.topic], Resend.READ)
        try:
            await self._transport.send(info, READY_WITHIN)
        except Error as error:
            if not (isinstance(error, AuthError) and error.code == "NOPERM"):
                return f"the cluster is not responding: {error}"
        return None

    # The start

    def _start(self) -> None:
        settings, spawn = self._settings, self._pool.spawn
        # A thread may take a job at once, so the supply must listen for removals before.
        with self.runtime.mutex:
            if self._is_ending():
                return
            sources = [handler.source for handler in settings.handlers]
            self._presence = Presence(self._transport, sources, settings.concurrency)
            self._slots.start(self._presence.name)
        self._pool.fill()
        spawn(self._results.run, "quorate-results", self._results)
        if settings.on_outcome:
            spawn(self._stop_when_empty, "quorate-until-empty", self)
            return
        if self._tasks:
            spawn(self._set_up, "quorate-set-up", self)
        if self._tickers:
            spawn(self._run_schedules, "quorate-schedule", self._schedules)

    async def _run_schedules(self) -> None:
        for ticker in self._tickers:
            self._schedules.resume(ticker.run())
        await self._schedules.run()

    async def _set_up(self) -> None:
        """Jobs need not wait for this, because each delivery checks its own topic."""
        for task in self._tasks:
            await self._set_up_task(task)
        self._set_up_fault = None

    async def _set_up_task(self, task: AnyTask) -> None:
        setup, has_warned = self._settings.client.core.setups.of(task._retention), False
        while not self._slots.is_stopping:
            try:
                return await setup.ensure(self._timeout)
            except AuthError:
                raise
            except Error as error:
                self._set_up_fault = f"the topic of the task {task.topic!r} is not set up yet: {error}"
                if not (has_warned or self._slots.is_stopping):
                    setup.warn(error)
                has_warned = True
                if lacks_room(error):
                    break  # A deploy must go on, because its workers may drain the node.
            await self.runtime.event().wait(clock() + _SET_UP_PAUSE)
        return None

    # The stop

    def _is_ending(self) -> bool:
        return self._slots.is_stopping or self._is_stop_requested() or self._error is not None

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error
        self.event.set()

    async def _stop_when_empty(self) -> None:
        while not self._slots.is_stopping:
            if await self._is_empty():
                self._stop()
            await self.runtime.event().wait(clock() + _ASK_EMPTY_AFTER)

    async def _is_empty(self) -> bool:
        """A job that runs during the pass may add work to a topic that was checked before."""
        with self.runtime.mutex:
            if not self._slots.is_idle:
                return False
            started_jobs = self._slots.started_jobs
        for handler in self._settings.handlers:
            if not await is_drained(self._transport, handler.source, self._timeout):
                return False
        with self.runtime.mutex:
            return self._slots.is_idle and self._slots.started_jobs == started_jobs

    def _stop(self) -> None:
        with self.runtime.mutex:
            if self._presence:
                self._presence.announce_stop()
            self._slots.stop()
            for ticker in self._tickers:
                ticker.stop()
        self.event.set()

    async def _drain(self) -> None:
        """Ends early if all remaining jobs only wait for locks.

        That needs two checks in a row, because the lock of a job that has just ended may be on its
        way to the next.
        """
        begun_at = check_at = clock()
        waiters = 0
        self._stop()
        while clock() < (until := begun_at + self._grace):
            with self.runtime.mutex:
                if self._slots.is_drained:
                    return
            if clock() >= check_at:
                earlier, waiters = waiters, self._count_if_all_wait(until)
                if waiters > 0 and waiters == earlier:
                    return
                check_at = clock() + _STALL_CHECK_INTERVAL
            restore_after_signal()
            await self.event.wait(min(until, check_at, self._pool.end_late_jobs()))

    def _count_if_all_wait(self, until: float) -> int:
        """Returns the number of jobs if each would wait for a lock until this time, or else 0."""
        with self.runtime.mutex:
            jobs = sum(len(supply.leases()) for supply in self._slots.supplies)
            waiters = sum(it.waits_for_lock_until(until) for it in self._pool.deliveries.copy().values())
        return jobs if waiters == jobs else 0

    def _abort(self) -> None:
        self._has_ended = True
        self._stop()
        try:
            self._pool.return_running_jobs()
        finally:
            with self.runtime.mutex:
                self.runtime.background_users -= 1
                self._slots.abort()
                if self._presence:
                    self._presence.close()
            self._pool.cancel_all()
            self._schedules.close()
            self._results.close()
