"""One delivery, from the start of its handler to its answer.

Invariant: each delivery ends in one call of `_finish`, which alone logs the outcome, reports it,
and sends an ACK or NACK. The worker calls either `answer` or `give_up`, which lead to it.
"""

import asyncio
import contextlib
import functools
import logging
import math
from collections.abc import Awaitable
from contextvars import Context, copy_context
from types import TracebackType
from typing import Any

from .._arguments import Name, shown, word
from .._errors import Error, JobGoneError, UsageError
from .._hooks import around_handle
from .._io.runtime import is_cancellation
from .._jobs.format import IDENTITY_HEADER, from_json, idempotency_key, to_json, uuid_of
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._transaction import HANDLER_HAS_ENDED, is_empty, transaction_with
from .._values import EXACT
from .commits import Committer
from .context import WorkerContext
from .countdown import Countdown
from .errors import (
    STOPPED,
    TIME_LIMIT_IS_OVER,
    OtherShardError,
    WrongHandlerError,
    dies_of_error,
    kind_of,
    leaves,
    lost,
    outcome_for,
    taken_away,
)
from .frames import drop_frames, traceback_of_suspended, traceback_of_thread
from .isolation import current_job
from .job import NOT_PARSED, Job, Listener, LockOptions, Suspended, library_rejection, new_job
from .lease import JobLease
from .locks import JobLocks, LocksOfApp
from .progress import Progress
from .results import Result, result_of
from .rules.decision import Decision
from .rules.outcome import Nack, Outcome
from .steps.calls import StepCalls
from .steps.store import StepStore
from .unawaited import UnawaitedCalls

_DONE = Outcome("done")
_INTERRUPTED = Outcome("returned", Error("the worker was interrupted"), Nack(keep=True))
_LOG_LEVELS = {"failed": logging.ERROR, "committed": logging.INFO}
_MIXED_GROUP = (
    "%s has raised a group of errors that ask for different outcomes (%s), and only the first counts; "
    "catch the group, and raise the error that should decide"
)

log = logging.getLogger("quorate")


class Delivery:
    # Most jobs need none of these, so they are created at their first use.
    data: Any = NOT_PARSED
    _countdown: Countdown | None = None
    _locks: JobLocks | None = None
    _steps: StepCalls | None = None
    _progress: Progress | None = None
    _unawaited: UnawaitedCalls | None = None
    _hook_context: Context | None = None
    """The variables that hooks have set for the handler."""
    _result: Result | None = None
    _error: BaseException | None = None
    """What the handler has raised."""
    _listeners: list[Listener] | None = None
    _outcome: Outcome | None = None
    _is_finished = False
    """The log and the listeners have seen the outcome."""
    _is_dropped = False
    _call: Awaitable[None] | None = None
    """The coroutine that runs the handler."""
    _is_given_up_at_limit = False

    def __init__(self, lease: JobLease, worker: WorkerContext, task_id: int) -> None:
        """`task_id` names the task or thread that will run the handler."""
        self.lease = lease
        self.transaction = transaction_with(EXACT if worker.handler.task else worker.core.values)
        self._worker = worker
        self._runtime = worker.transport.runtime
        self._task_id = task_id
        self._decision = Decision()
        if worker.handler.time_limit < math.inf:
            self._countdown = Countdown(worker.handler.time_limit, self._runtime, worker.wake)

    # For the worker

    @property
    def deadline(self) -> float:
        """When the handler reaches its time limit. It needs the mutex."""
        return self._countdown.deadline if self._countdown and not self._decision.is_closed else math.inf

    @property
    def has_handler_ended(self) -> bool:
        return self.transaction._is_sealed

    def waits_for_lock_until(self, time: float) -> bool:
        """It needs the mutex."""
        locks = self._locks
        return locks is not None and locks.waits_until(time)

    def is_dropped(self) -> bool:
        """True if the handler must never be resumed, because no exception ends it."""
        return self._is_dropped

    def new_call(self) -> Awaitable[None]:
        """Returns the coroutine that runs the handler."""
        self._call = self.run_handler()
        return self._call

    def traceback_of_handler(self) -> TracebackType | None:
        """Shows where the handler is now. It keeps none of the handler's variables alive."""
        if self._worker.handler.is_blocking:
            return traceback_of_thread(self._task_id, self._call)
        return traceback_of_suspended(self._call)

    async def run_handler(self) -> None:
        """Notes how the handler ends, for `answer`."""
        current_job.set(self)
        row, handler = self.lease.row, self._worker.handler
        job = new_job(self.lease, self.transaction, self)
        try:
            if hooks := self._worker.core.hooks:
                with around_handle(hooks, job):
                    self._hook_context = copy_context()
                    await self._call_with_values(job)
            elif (
                handler.is_json
                or handler.task
                or handler.results_in_history
                or row["headers"]
                or "parent" in row
            ):
                await self._call_with_values(job)
            else:
                await handler.function(job)
            if self._countdown or self._unawaited:
                self._check_return()
        except GeneratorExit:
            raise
        except BaseException as error:
            self._error = error
        self._decision.close()
        self.transaction._is_sealed = True
        if self._is_finished:
            self._clean_up()

    async def answer(self) -> None:
        """Ends the delivery after its handler. Raises an error of it that must end the worker."""
        outcome, error = _INTERRUPTED, self._error
        is_pending = False
        try:
            if self._steps:
                await self._steps.settle_wait()
            if self._progress:
                await self._progress.settle()
            has_cause = error is not None and _explains_cancellation(error)
            if self._decision.outcome and (decided := self._decision.standing(has_cause=has_cause)):
                outcome = decided
            elif error is not None:
                outcome = await self.outcome_of(error)
            elif self._needs_only_ack():
                outcome = _DONE
            elif is_pending := self._try_commit_without_slot():
                return
            else:
                outcome = await self._commit()
        finally:
            if not is_pending:
                self._finish(outcome)
        if error is not None and any(map(_ends_worker, leaves(error))):
            raise error

    def give_up(self, why: str, outcome: Outcome | None = None) -> None:
        """Ends the delivery although its handler may still run. An earlier decision stands."""
        with self._runtime.mutex:
            self._is_given_up_at_limit = why == TIME_LIMIT_IS_OVER
            self._decision.close()
            self.lease.keeper.end(self.lease, why)
            decided = self._decision.standing(has_cause=outcome is not None)
        self._finish(decided or outcome or taken_away(self.lease, why))

    # For the job

    def on_outcome(self, listener: Listener) -> None:
        with self._runtime.mutex:
            listeners = self._listeners = self._listeners or []
            listeners.append(listener)
        if self._outcome:
            _call_listeners(listeners, self._outcome)

    def set_progress(self, value: object) -> object:
        return self._worker.handler.present(self._store_progress(value))

    def report_progress(self, job: Job, stored: bytes) -> object:
        """Like `set_progress`, for a task."""
        write = functools.partial(self._write_progress, stored)
        may_replay = "steps" in self.lease.row
        return self._worker.handler.present(self.steps_of(job).report(write) if may_replay else write())

    def fail_worker(self, error: BaseException) -> None:
        self._worker.fail(error)

    def without_time_limit(self) -> contextlib.AbstractContextManager[None]:
        return self._countdown.paused() if self._countdown else contextlib.nullcontext()

    def idempotency_key(self, label: bytes) -> str:
        lease, message = self.lease, self.lease.message
        group = message.group or b"default"
        if identity := lease.row["headers"].get(IDENTITY_HEADER):
            return uuid_of(identity, message.topic, group, label)
        return idempotency_key(lease.row["salt"], message.topic, group, lease.row["first_id"], label)

    def take_lock(self, name: Name, options: LockOptions) -> object:
        locks, unawaited = self._locks_and_unawaited()
        taking = locks.take(word(name), options, self.transaction)
        return self._worker.handler.present_lock(unawaited.note(taking))

    def steps_of(self, job: Job) -> StepCalls:
        if steps := self._steps:
            return steps
        worker, lease = self._worker, self.lease
        store = StepStore(lease, self, worker.committer, worker.entry_cache, self._runtime)
        of_delivery = job, lease, self, self._decision, store, *self._locks_and_unawaited()
        steps = StepCalls(*of_delivery, worker.handler, worker.supply, worker.core, self._runtime)
        with self._runtime.mutex:
            self._steps = self._steps or steps
            return self._steps

    def _locks_and_unawaited(self) -> tuple[JobLocks, UnawaitedCalls]:
        worker = self._worker
        on_test = functools.partial(worker.mistakes.note_tested_call, self.lease, bool(worker.handler.task))
        app = (
            LocksOfApp(worker.app_locks, worker.handler.lock_wait, self.decide) if worker.app_locks else None
        )
        with self._runtime.mutex:
            self._unawaited = self._unawaited or UnawaitedCalls(worker.handler.is_blocking, on_test)
            self._locks = self._locks or JobLocks(
                worker.core,
                worker.transport,
                worker.timeout,
                self.lease,
                worker.shard_check,
                self._countdown,
                app,
            )
            return self._locks, self._unawaited

    async def _store_progress(self, value: object) -> None:
        stored = b"json:" + to_json(value)
        self._worker.core.values.check("progress", value)
        await self._write_progress(stored)

    async def _write_progress(self, stored: bytes) -> None:
        worker = self._worker
        with self._runtime.mutex:
            self._progress = self._progress or Progress(self.lease, worker.transport, worker.timeout)
        await self._progress.store(stored)

    def warn_of_early_release(self) -> None:
        self._worker.mistakes.warn_of_early_release()

    def check_replies(self, commands: list[list[bytes]], replies: list[Any]) -> None:
        self._worker.mistakes.check_replies(self.lease, commands, replies)

    # For the steps

    def decide(self, outcome: Outcome) -> BaseException:
        """Returns the error that the call must raise."""
        with self._runtime.mutex:
            self.lease.is_decided |= self._decision.is_open
            return self._decision.decide(outcome).error or Suspended()

    def overrule(self, outcome: Outcome) -> BaseException:
        """Like `decide`, for a reply to QWAIT that has ended the delivery."""
        with self._runtime.mutex:
            self.lease.is_decided = True
            if mistake := self._decision.overrule(outcome):
                text = f"waits, although its handler has a bug: {mistake.error}"
                self._decision.outcome = outcome._replace(log_text=text)
        if outcome.kind == "waiting":
            waits_for = str(outcome.error).removeprefix("the job ")
            self._worker.mistakes.check_unsent(self.lease, waits_for, self.transaction._commands)
        return outcome.error or Suspended()

    def check_open(self) -> None:
        """Raises an error if no call may run a function or send a command any more."""
        if decided := self._decision.outcome:
            raise decided.error or Suspended()
        if loss := self.lease.reason_of_loss():
            raise self.decide(lost(self.lease, loss))
        if self._decision.is_closed:
            raise UsageError(HANDLER_HAS_ENDED)

    def is_in_handler_task(self) -> bool:
        return self._runtime.task_id() == self._task_id

    def drop_handler(self) -> None:
        self._is_dropped = True
        self._worker.forget_handler(self.lease)

    def give_up_loop(self) -> None:
        self._worker.give_up(self.lease)

    async def settle_progress(self) -> None:
        if self._progress:
            await self._progress.settle()

    async def outcome_of(self, error: BaseException) -> Outcome:
        """Says what an error of the handler, of a step or of the commit means for the job."""
        lease, first = self.lease, next(leaves(error))
        if isinstance(first, WrongHandlerError):
            self._worker.fail(UsageError(f"{first} (see the handler of {shown(lease.message.topic)!r})"))
            return outcome_for("returned", lease, first)
        if lease.told_loss:
            return lost(lease, lease.told_loss)
        if isinstance(first, OtherShardError):
            # As the failure of a step, this mistake would make the handler undo its work.
            self.decide(outcome_for("rejected", lease, first))
        # A handler also gets CancelledError if it awaits a task that was cancelled.
        if isinstance(first, asyncio.CancelledError) and self._worker.supply.is_stopping:
            return outcome_for("returned", lease, first)
        if len(set(map(kind_of, leaves(error)))) > 1:
            names = ", ".join(dict.fromkeys(type(leaf).__name__ for leaf in leaves(error)))
            log.warning(_MIXED_GROUP, lease.label, names)
        if (kind := kind_of(first)) != "failed":
            return outcome_for(kind, lease, first)
        if self._locks and self._locks.lacked_room(first):
            return outcome_for("no_room", lease, first)
        if self._locks and await self._locks.explains(first):
            return outcome_for("lock_lost", lease, first)
        return outcome_for("failed", lease, error)

    # The parts of the end

    async def _call_with_values(self, job: Job) -> None:
        if self._worker.handler.is_json:
            try:
                self.data = from_json(job.body)
            except (ValueError, RecursionError) as error:
                raise library_rejection(f"the body is not JSON: {error}") from None
        try:
            value = await self._worker.handler.function(job)
        except Suspended:
            # Hooks must not take a wait for an error.
            if not self._decision.outcome:
                raise
        if not self._decision.outcome:
            if self._steps:
                await self._steps.write_held_report()
            self._result = result_of(self.lease, value, self._worker.handler, self._worker.core.values)

    def _check_return(self) -> None:
        if self._countdown and clock() > self._countdown.deadline:
            raise TimeoutError("the handler has returned after its time limit")
        with self._runtime.mutex:
            try:
                if self._unawaited:
                    self._unawaited.check()
                if self._steps:
                    self._steps.check_return()
            finally:
                # Under the same mutex, so that no thread can begin a call in between.
                self._decision.close()

    def _needs_only_ack(self) -> bool:
        lease = self.lease
        return is_empty(self.transaction) and not (self._result or lease.loss or lease.is_overdue())

    def _try_commit_without_slot(self) -> bool:
        """Only a mere result may commit so. The next job could depend on other writes, or on locks.

        A job that a crash of the next job could kill keeps its slot too.
        """
        lease, pending = self.lease, self._worker.pending
        if not (pending and self._result and is_empty(self.transaction)):
            return False
        if lease.is_at_risk_in_crash() or lease.loss or lease.is_overdue():
            return False
        if self._locks and self._locks.holds_any():
            return False
        size = len(self._result.stored) + len(lease.message.body)
        if not pending.results.try_start(size, lambda: self._commit_pending(pending.committer)):
            return False
        with self._runtime.mutex:
            self._worker.supply.free_slot(lease)
        return True

    async def _commit_pending(self, committer: Committer) -> None:
        outcome = _INTERRUPTED
        try:
            outcome = await committer.commit(self.lease, self.transaction, self._result, self._hook_context)
        except Exception as error:
            outcome = outcome_for(kind_of(error), self.lease, error)
        finally:
            self._finish(outcome)

    async def _commit(self) -> Outcome:
        lease, worker = self.lease, self._worker
        if lease.is_overdue():
            # A blocked event loop may have let the lease end. If the job comes to this worker
            # again, it arrives before the reply to this read, and the commit names that delivery.
            lease.commits_late = True
            with contextlib.suppress(Error):
                info = Request([b"QINFO", lease.message.topic], Resend.READ)
                await worker.transport.send(info, worker.timeout)
        if lease.told_loss:
            return lost(lease, lease.told_loss)
        if is_empty(self.transaction) and not self._result:
            # A late ACK still counts until the job is delivered again.
            return Outcome("done", lease.loss_error(lease.loss) if lease.loss else None)
        if not worker.supply.has(lease):
            return Outcome("lost", lease.loss_error(STOPPED))
        try:
            return await worker.committer.commit(lease, self.transaction, self._result, self._hook_context)
        except Exception as error:
            return await self.outcome_of(error)

    def _finish(self, outcome: Outcome) -> None:
        if outcome.nack:
            with self._runtime.mutex:
                self.lease.announced_nack = outcome.nack
                if outcome.is_failure and not self._worker.supply.has(self.lease):
                    # The end of the grace has returned the job while this thread was on its way.
                    outcome = taken_away(self.lease, STOPPED)
        self._outcome = outcome
        try:
            if outcome.log_text or outcome.nack:
                self._log(outcome)
            if task := self._worker.handler.task:
                task.on_outcome(self.lease, outcome)
            if self._listeners:
                _call_listeners(self._listeners, outcome)
        finally:
            with self._runtime.mutex:
                self._worker.supply.finish(self.lease, outcome.nack, ack=outcome.needs_ack)
                if self._steps and (outcome.is_failure or not outcome.error):
                    self._worker.entry_cache.take(self.lease.job_key)
                if self._locks:
                    self._locks.release()
            self._is_finished = True
            if self.has_handler_ended:
                self._clean_up()

    def _clean_up(self) -> None:
        """Runs when both the handler and the delivery have ended."""
        error, self._error = self._error, None
        if self._is_given_up_at_limit and error is not None and self._is_from_handler(error):
            self._log_in_context(logging.WARNING, "has raised an error after its time limit", error)
        self._free_memory(error)

    def _is_from_handler(self, error: BaseException) -> bool:
        """False for the errors with which the library ends a handler."""
        decided = self._decision.outcome
        if isinstance(error, JobGoneError) or (decided and error is decided.error):
            return False
        return isinstance(error, Exception)

    def _free_memory(self, error: BaseException | None) -> None:
        """Ends the cycles in which the data of this job would wait for the garbage collector."""
        self._hook_context = None
        if self._steps or self._locks:
            with self._runtime.mutex:
                self._steps = self._locks = None
        if self._worker.keeps_frames or (error is not None and any(map(_ends_worker, leaves(error)))):
            return
        outcomes = self._outcome, self._decision.outcome
        if error is not None or (self._outcome and self._outcome.error is not None):
            drop_frames([error, *(outcome.error for outcome in outcomes if outcome)])

    def _log(self, outcome: Outcome) -> None:
        text, level = outcome.log_text, _LOG_LEVELS.get(outcome.kind, logging.WARNING)
        traceback = outcome.error if outcome.logs_traceback else None
        if dies_of_error(outcome, self.lease):
            if not text:
                text = f"failed in attempt {self.lease.message.attempt}, which was its last"
            elif outcome.kind == "failed":
                text += "; the job is now a dead letter"
            level, traceback = logging.ERROR, outcome.error
        if text:
            self._log_in_context(level, text, traceback)

    def _log_in_context(self, level: int, text: str, error: BaseException | None) -> None:
        # An error reporter reads the job's tags from the variables that the hooks have set.
        of_hooks = self._hook_context
        context = copy_context() if of_hooks is None else of_hooks.copy()
        context.run(log.log, level, "%s %s", self.lease.label, text, exc_info=error)


def _call_listeners(listeners: list[Listener], outcome: Outcome) -> None:
    """Calls each once, the last one first, also if another thread does the same."""
    while listeners:
        try:
            listener = listeners.pop()
        except IndexError:
            return
        try:
            listener(outcome.error)
        except Exception:
            log.exception("a job.on_outcome callback failed")


def _explains_cancellation(error: BaseException) -> bool:
    """True for an error such as that of another task in a group. A timeout says nothing new."""
    first = next(leaves(error))
    return isinstance(first, Exception) and not isinstance(first, asyncio.TimeoutError)


def _ends_worker(error: BaseException) -> bool:
    """True for an error such as KeyboardInterrupt or SystemExit."""
    return not (isinstance(error, Exception | Suspended) or is_cancellation(error))
