"""Runs a handler for each job of a topic. The blocking `Worker` wraps the same code."""

import asyncio
import contextlib
import contextvars
import functools
import logging
import math
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from typing import Any

from ._arguments import Duration, Name, positive_seconds, seconds, shown, word
from ._core import Core
from ._countdown import Countdown
from ._errors import Error, StepFailedError, UsageError, WaitTimeoutError, lacks_room
from ._hooks import handle_with_hooks
from ._job_answers import Nack
from ._job_commits import Committer, after_lack_of_room, after_loss, after_rejection, loss_of
from ._job_context import CurrentJob, current_job, in_context
from ._job_format import to_json
from ._job_locks import JobLocks
from ._job_supply import JobSupply
from ._job_values import handle_with_values, store_progress
from ._jobs import Job, LockOptions, Outcome, Postpone, Reject, Retry, StepCalls, Suspended, label_of
from ._locks import AsyncLock
from ._messages import Source, is_drained
from ._protocol.ports import clock
from ._protocol.request import Request, Resend
from ._reasons import reason_of
from ._room import RoomWait
from ._schedules import Plan, Ticker, make_rule
from ._steps import StepCrew, Steps
from ._stop_signals import stopping_on_signals
from ._transaction import is_empty, strict_probe

# With more handlers that still run after their time limit, a worker replaces no further one.
_OVERRUNS_MAX = 32
_ASK_EMPTY_AFTER = 0.02
_NEEDS_ACK = Outcome(needs_ack=True)
_ENDS_PROCESS = (KeyboardInterrupt, SystemExit, GeneratorExit)
_UNKNOWN = Outcome(Error("the worker was interrupted"))

log = logging.getLogger("quorate")


class WrongHandlerError(UsageError):
    """The handler is of the wrong kind. All jobs would become dead letters, so the worker ends."""


class _OverrunError(Exception):
    """The handler has ended after the worker gave up its job."""


class AsyncWorker:
    """Runs a handler for each job of a topic. `AsyncClient.worker` creates it."""

    def __init__(
        self,
        core: Core,
        timeout: float,
        handler: Callable[[Job], Awaitable[object]],
        topic: Name,
        *,
        group: Name | None,
        concurrency: int,
        lease: Duration,
        grace: Duration,
        detached: bool,
        time_limit: Duration | None = None,
        json: bool = False,
    ) -> None:
        if isinstance(concurrency, bool) or not isinstance(concurrency, int) or concurrency < 1:
            raise UsageError(f"concurrency must be 1 or more, not {concurrency!r}")
        self._core = core
        self._timeout = timeout
        self._handler = handler
        self._is_json = json
        self._handler_with_values = functools.partial(handle_with_values, handler, json)
        self._lease = positive_seconds("lease", lease)
        self._source = Source(word(topic), None if group is None else word(group), self._lease, detached)
        self._concurrency = concurrency
        self._grace = seconds("grace", grace)
        self._time_limit = math.inf if time_limit is None else positive_seconds("time_limit", time_limit)
        self._present_lock: Callable[[Coroutine[Any, Any, AsyncLock]], object] = lambda taking: taking
        self._present: Callable[[Coroutine[Any, Any, object]], object] = lambda work: work
        self._is_blocking = False
        self._schedules: dict[bytes, Plan] = {}
        self._run: _Run | None = None
        self._is_stop_requested = False

    def schedule(
        self,
        name: Name,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        body: Any = None,
        overlap: bool = True,
    ) -> None:
        """Publishes a job to the worker's topic at regular times, once in the whole cluster.

        Call it before `run`, with the same arguments in each process. Give either `every`, whose
        times are its multiples since 1970, or `cron`, an expression in the time zone `timezone`.
        The job has `body`, or by default its planned time in the format of ISO 8601. For a
        worker with `json`, either is encoded as JSON.

        - Without `overlap`, one job runs at a time, and at most one more waits.
        - Times that pass while no worker runs give one job together, when the first worker starts.
        - A worker that starts with another rule replaces the rule for all, from the next time on.
          When no worker with that rule is left, the rule of those that run returns.
        - A fixed time that daylight saving time skips runs at the end of the gap, and one that it
          repeats runs once. An expression whose minute or hour begins with `*` follows real time.
        """
        if self._run:
            raise UsageError("add schedules before the worker runs")
        if word(name) in self._schedules:
            raise UsageError(f"the worker has the schedule {name!r} already")
        rule = make_rule(every, cron, timezone)
        stored = None if body is None else to_json(body) if self._is_json else word(body)
        schedule = Plan(self._source.topic, word(name), rule, stored, overlap, self._is_json)
        self._schedules[schedule.name] = schedule

    async def run(self) -> None:
        """Handles jobs until `stop` is called, and outlasts every outage of the cluster.

        In the main thread, SIGTERM and Ctrl-C stop all workers of the process, unless another
        handler is set for the signal. A cancellation returns the running jobs at once, without a
        failure. An error that needs a person, such as `AuthError`, stops the worker and is raised.

        Below feature level 4, a strict worker logs a warning, and takes no job until the upgrade.
        """
        with self._new_run() as run, stopping_on_signals(self.stop):
            await run.until_stopped()

    async def run_until_empty(self) -> None:
        """Handles jobs until the worker's group has none that is ready or leased. It is for tests.

        It runs no schedule. It does not wait for delayed jobs, such as one that has just failed,
        nor for room or the end of a pause. It raises `UnavailableError` after an outage, and with
        `strict`, `RefusedError` below feature level 4.
        """
        if self._core.is_strict:
            await self._core.transport.send(strict_probe(), self._timeout)
        with self._new_run(until_empty=True) as run:
            await run.until_stopped()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Runs the worker in the background during a `with` block, such as a web server's life.

        The end of the block stops it, as `stop` does. It handles no signal. An error that ends the
        worker is logged at once, and is raised at the end of the block.
        """
        errors: list[BaseException | None] = []

        async def work() -> None:
            try:
                await run.until_stopped()
                errors.append(None)
            except BaseException as error:
                if isinstance(error, Exception):
                    log.error("the worker of %r has ended: %s", shown(self._source.topic), error)
                errors.append(error)
            ended.set()

        async def until_ended() -> None:
            while not errors:
                await ended.wait(math.inf)

        with self._new_run() as run:
            ended = run.runtime.event()
            run.runtime.spawn(work(), "quorate-worker")
            try:
                yield
            finally:
                run.stop(self._grace)
                try:
                    await until_ended()
                finally:
                    run.stop(0)
        if errors[0]:
            raise errors[0]

    @contextlib.contextmanager
    def _new_run(self, *, until_empty: bool = False) -> "Iterator[_Run]":
        if self._run:
            raise UsageError("the worker runs already")
        self._run = _Run(self, until_empty)
        try:
            yield self._run
        finally:
            self._run, self._is_stop_requested = None, False

    def stop(self) -> None:
        """Makes `run` return, also if it has not begun yet. Safe in any thread or signal handler.

        Jobs that have not begun go back to the topic, without a failure. So do those that are still
        running after the worker's `grace`.
        """
        self._is_stop_requested = True
        if run := self._run:
            run.runtime.call_soon(run.event.set)


class _Run:
    """The state of a worker during one call of `run`."""

    def __init__(self, worker: AsyncWorker, until_empty: bool) -> None:
        self._until_empty = until_empty
        self._grace = worker._grace
        self._worker = worker
        self._transport = worker._core.transport
        self._timeout = worker._timeout
        self.runtime = self._transport.runtime
        self.event = self.runtime.event()
        self._error: BaseException | None = None
        self._cancels: dict[object, Callable[[], object]] = {}
        self._context = contextvars.copy_context()
        self._locks = JobLocks(worker._core, self._timeout, self.event.set)
        self._deadlines: dict[object, tuple[Countdown, Job]] = {}
        self._places: set[object] = set()
        self._overruns: set[object] = set()
        room = RoomWait(0 if until_empty else worker._lease)
        self._committer = Committer(worker._core, self._timeout, room, lambda: self._supply.is_stopping)
        self._step_crew = StepCrew(
            worker._core,
            self._committer,
            self._locks,
            self._outcome_of,
            lambda: self._supply.is_stopping,
            worker._is_blocking,
        )
        self._has_warned = False
        plans = () if until_empty else worker._schedules.values()
        self._tickers = [Ticker(self._transport, plan, self._timeout) for plan in plans]
        with self.runtime.mutex:
            self.runtime.background_users += 1
            self.runtime.attend()
            self._supply = JobSupply(
                worker._core.keeper,
                worker._source,
                worker._lease,
                worker._concurrency,
                self._timeout,
                self.event.set,
                needs_strict=worker._core.is_strict,
            )

    def stop(self, grace: float) -> None:
        with self.runtime.mutex:
            self._grace = grace
            self._supply.stop()
        self.event.set()

    async def _stop_when_empty(self) -> None:
        pause = self.runtime.event()
        while not self._supply.is_stopping:
            if self._supply.is_idle and await is_drained(
                self._transport, self._worker._source, self._timeout
            ):
                self.stop(self._grace)
            await pause.wait(clock() + _ASK_EMPTY_AFTER)

    async def until_stopped(self) -> None:
        supply = self._supply
        try:
            self._fill_places()
            for ticker in self._tickers:
                self._spawn(ticker.run, "quorate-schedule", ticker)
            with self.runtime.mutex:
                supply.start()
            if self._until_empty:
                self._spawn(self._stop_when_empty, "quorate-until-empty", self)
            await self._supervise()
            await self._drain()
        finally:
            with self.runtime.mutex:
                self.runtime.background_users -= 1
                supply.abort()
                for lease in list(self._locks.held):
                    self._locks.release(lease)
                for ticker in self._tickers:
                    ticker.stop()
            for cancel in list(self._cancels.values()):
                cancel()
        await self._transport.settle(clock() + min(self._timeout, 3))
        if error := self._error or supply.error:
            raise error

    async def _supervise(self) -> None:
        supply = self._supply
        while not (self._worker._is_stop_requested or supply.is_stopping or self._error or supply.error):
            await self.event.wait(self._end_late_jobs())
            self._fill_places()

    async def _drain(self) -> None:
        begun_at = clock()
        with self.runtime.mutex:
            self._supply.stop()
            for ticker in self._tickers:
                ticker.stop()
        while clock() < (until := begun_at + self._grace):
            with self.runtime.mutex:
                if self._supply.is_drained:
                    return
            await self.event.wait(min(until, self._end_late_jobs()))

    def _spawn(self, work: Callable[[], Coroutine[Any, Any, None]], name: str, key: object) -> None:
        async def guarded() -> None:
            try:
                await work()
            except (asyncio.CancelledError, GeneratorExit):
                raise
            except BaseException as error:
                self._error = self._error or error
                self.event.set()

        self._cancels[key] = self.runtime.spawn(guarded(), name)

    def _fill_places(self) -> None:
        with self.runtime.mutex:
            count = self._worker._concurrency - max(len(self._overruns) - _OVERRUNS_MAX, 0)
            self._supply.concurrency = count
        while len(self._places) < count:
            self._places.add(place := object())
            self._spawn(functools.partial(self._serve, place), "quorate-worker", place)

    def _end_late_jobs(self) -> float:
        """Returns the earliest time at which another job can reach its limit."""
        while True:
            with self.runtime.mutex:
                if not self._deadlines:
                    return clock() + self._worker._time_limit
                place, (countdown, job) = min(self._deadlines.items(), key=lambda item: item[1][0].deadline)
                if clock() < countdown.deadline:
                    return min(countdown.deadline, clock() + self._worker._time_limit)
                del self._deadlines[place]
                text = "%s has reached its time limit; %d earlier handlers still run after theirs"
                log.error(text, label_of(job), len(self._overruns))
                self._places.remove(place)
                self._overruns.add(place)
                job._lease.keeper.end(job._lease, "its time limit is over")
            self._cancels.pop(place)()
            reason = f"the job has reached its time limit of {self._worker._time_limit:g} s"
            self._finish(job, Outcome(TimeoutError(reason), Nack(backoff=True, reason=reason)))
            self.event.set()

    def _finish(self, job: Job, outcome: Outcome) -> None:
        try:
            job._lease.report(outcome)
        finally:
            with self.runtime.mutex:
                self._supply.finish(job, outcome.nack, ack=outcome.needs_ack)
                if self._locks.held:
                    self._locks.release(job._lease)

    def set_progress(self, job: Job, value: object) -> object:
        return self._worker._present(store_progress(job, value, self._timeout))

    def take_lock(self, job: Job, name: Name, options: LockOptions) -> object:
        return self._worker._present_lock(job._lease.note_call(self._locks.take(job, word(name), options)))

    def call_steps(self, job: Job, call: Callable[[StepCalls], Coroutine[Any, Any, object]]) -> object:
        steps = job._lease.steps = job._lease.steps or Steps(job, self._step_crew)
        return self._worker._present(job._lease.note_call(call(steps)))

    def _warn_of_plain_lock(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning("job.transaction was written under a lock that ends before the commit; use job.lock")

    async def _call_handler(self, job: Job, place: object) -> None:
        worker, row, job._lease.runner = self._worker, job._lease.row, self
        context, limit = self._context.copy(), worker._time_limit
        context.run(current_job.set, CurrentJob(job.transaction, self._warn_of_plain_lock))
        countdown = job._lease.countdown = Countdown(limit) if limit < math.inf else None
        if countdown:
            with self.runtime.mutex:
                self._deadlines[place] = countdown, job
        try:
            if hooks := worker._core.hooks:
                await in_context(context, handle_with_hooks(hooks, job, worker._handler_with_values))
            elif worker._is_json or (row and (row["headers"] or "parent" in row)):
                await in_context(context, worker._handler_with_values(job))
            else:
                await in_context(context, worker._handler(job))
        finally:
            job.transaction._is_sealed = True
            if countdown:
                with self.runtime.mutex:
                    if not self._deadlines.pop(place, None):
                        raise _OverrunError
        if countdown and clock() > countdown.deadline:
            raise TimeoutError("the handler has returned after its time limit")
        if job._lease.calls or job._lease.steps:
            steps = job._lease.steps
            job._lease.check_awaited(is_step_running=bool(steps and steps.running_calls))
        if job._lease.is_overdue():
            # The loop was blocked. A new delivery to this worker arrives before this reply.
            with contextlib.suppress(Error):
                await self._transport.send(Request([b"QINFO", job.topic], Resend.READ), self._timeout)

    async def _serve(self, place: object) -> None:
        event = self.runtime.event()
        while place in self._places:
            with self.runtime.mutex:
                if self._supply.is_stopping or self._worker._is_stop_requested or self._error:
                    return
                job = self._supply.take(event)
            if job is None:
                await event.wait(math.inf)
            else:
                await self._handle(job, place)
        self._overruns.discard(place)
        self.event.set()

    async def _handle(self, job: Job, place: object) -> None:
        outcome = _UNKNOWN
        try:
            await self._call_handler(job, place)
            if job._lease.steps and job._lease.steps.outcome:
                outcome = job._lease.steps.outcome
            elif job._lease.told_loss:
                outcome = after_loss(job, job._lease.told_loss)
            elif is_empty(job.transaction) and not job._lease.result:
                # A late ACK still counts until the job is delivered again.
                loss = job._lease.loss
                outcome = _NEEDS_ACK if loss is None else Outcome(loss_of(job, loss), needs_ack=True)
            elif self._supply.has(job):
                outcome = await self._committer.commit(job)
            else:
                outcome = Outcome(loss_of(job, "the worker has stopped"))
        except _OverrunError:
            pass
        except (Exception, asyncio.CancelledError) as error:
            # A handler also gets CancelledError if it awaits a task that was cancelled.
            if isinstance(error, asyncio.CancelledError) and self._supply.is_stopping:
                outcome = Outcome(error, Nack(keep=True))
                raise
            outcome = await self._outcome_of(error, job)
        except BaseException as error:
            ended = job._lease.steps and job._lease.steps.outcome
            outcome = ended or Outcome(error, Nack(reason=reason_of(error)))
            # A task group wraps Suspended in another exception.
            if not (ended and isinstance(ended.error, Suspended)) or isinstance(error, _ENDS_PROCESS):
                raise
        finally:
            if place in self._places:
                self._finish(job, outcome)

    async def _outcome_of(self, error: BaseException, job: Job) -> Outcome:
        if job._lease.steps and job._lease.steps.outcome:
            return job._lease.steps.outcome
        if isinstance(error, WrongHandlerError):
            self._error = self._error or UsageError(*error.args)
            self.event.set()
            return Outcome(error, Nack(keep=True))
        if job._lease.told_loss:
            return after_loss(job, job._lease.told_loss)
        if isinstance(error, Postpone):
            return Outcome(error, Nack(delay=error.delay, keep=True))
        if isinstance(error, Retry):
            return Outcome(error, Nack(delay=error.delay, reason=reason_of(error.__cause__ or error)))
        if isinstance(error, Reject | StepFailedError | WaitTimeoutError):
            return after_rejection(job, error)
        if job._lease.lacks_lock and lacks_room(error):
            return after_lack_of_room(job, error)
        if await self._locks.explain(error, job):
            log.warning("%s will run again: %s", label_of(job), error)
            return Outcome(error, Nack(delay=random.SystemRandom().uniform(1, 1.25), keep=True))
        log.error("%s failed in attempt %d", label_of(job), job.attempt, exc_info=error)
        return Outcome(error, Nack(backoff=True, reason=reason_of(error)))
