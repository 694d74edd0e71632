"""One delivery, from the start of its handler to its answer.

Invariant: each delivery ends in one call of `_finish`, which alone logs the outcome, reports it,
and sends an ACK or NACK. The worker calls either `answer` or `give_up`, which lead to it.
"""

import asyncio
import contextlib
import functools
import inspect
import logging
import math
import sys
from collections.abc import Awaitable
from contextvars import Context, copy_context
from types import AsyncGeneratorType, CoroutineType, GeneratorType, TracebackType
from typing import Any

from .._arguments import Name, shown, word
from .._errors import AuthError, Error, JobGoneError, UsageError
from .._hooks import around_handle
from .._io.runtime import is_cancellation
from .._jobs.format import from_json, to_json
from .._leases import LockLease
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._transaction import HANDLER_HAS_ENDED, is_empty, transaction_with
from .._values import EXACT
from .context import WorkerContext
from .countdown import Countdown
from .django import DjangoHook
from .errors import (
    STOPPED,
    TIME_LIMIT_IS_OVER,
    OtherShardError,
    WrongHandlerError,
    comes_from_child_process,
    dies_of_error,
    is_exit_of_handler,
    kind_of,
    leaves,
    lost,
    outcome_for,
    suspended,
    taken_away,
)
from .frames import drop_frames, traceback_of_suspended, traceback_of_thread
from .job import NOT_PARSED, Job, Listener, LockOptions, Suspended, library_rejection, new_job
from .lease import JobLease
from .locks import JobLocks
from .mistakes import Mistakes, current_job, fault_of_returned
from .progress import Progress
from .results import Result, result_of
from .rules.decision import Decision
from .rules.outcome import Nack, Outcome
from .settings import AnyTask
from .steps.calls import StepCalls
from .steps.store import StepStore
from .suspects import Suspect
from .unawaited import UnawaitedCalls
from .waits import LockWait, Wait

_DONE = Outcome("done")
_INTERRUPTED = Outcome("returned", Error("the worker was interrupted"), Nack(keep=True))
_MIXED_GROUP = (
    "%s has raised a group of errors that ask for different outcomes (%s), and only the first counts; "
    "catch the group, and raise the error that should decide"
)
_TESTED_CALL = (
    "the handler tests a call such as job.wait_for or job.step without await, so it tests the call "
    "and not its value. Write: if await job.wait_for(...)"
)
_UNSENT = (
    "%s waits, but job.transaction has a message for %r that is sent only when the job finishes. To send it "
    'before the wait, add it inside a step: job.step("send", send), where send() calls '
    "job.transaction.publish(...)"
)
_OWN_OUTCOMES = "postponed", "retry", "failed", "rejected"
# A signal to all processes can end the program of a handler before this one has noticed it.
_STOP_ARRIVES_WITHIN = 0.3

log = logging.getLogger("quorate")


class Delivery:
    # Most jobs need none of these, so they are created at their first use.
    data: Any = NOT_PARSED
    _countdown: Countdown | None = None
    _locks: JobLocks | None = None
    _steps: StepCalls | None = None
    _suspect: Suspect | None = None
    _mistakes: Mistakes | None = None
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
        self.transaction = transaction_with(EXACT if worker.handler.task else worker.client.core.values)
        self._worker = worker
        self._runtime = worker.transport.runtime
        self._task_id = task_id
        self._decision = Decision()
        if worker.handler.time_limit < math.inf:
            self._countdown = Countdown(worker.handler.time_limit, self._runtime, worker.slots.on_progress)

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
        if self._worker.client.is_blocking:
            return traceback_of_thread(self._task_id, self._call)
        return traceback_of_suspended(self._call)

    async def run_handler(self) -> None:
        """Notes how the handler ends, for `answer`."""
        current_job.set(self)
        client = self._worker.client
        job, hooks = new_job(self.lease, self.transaction, self), client.core.hooks
        if "django.db" in sys.modules:
            hooks = DjangoHook(is_blocking=client.is_blocking), *hooks
        try:
            if "suspect" in self.lease.row:
                await self._get_alone()
            if hooks:
                with around_handle(hooks, job):
                    self._hook_context = copy_context()
                    await self._call_function(job)
            else:
                await self._call_function(job)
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
        if error is not None and any(map(self._ends_worker, leaves(error))):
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

    def set_progress(self, job: Job, value: object) -> object:
        stored = b"json:" + to_json(value)
        self.transaction._check_value("progress", value)
        return self.report_progress(job, stored)

    def report_progress(self, job: Job, stored: bytes) -> object:
        write = functools.partial(self._write_progress, stored)
        may_replay = "steps" in self.lease.row
        return self._worker.client.present(self.steps_of(job).report(write) if may_replay else write())

    @property
    def mistakes(self) -> Mistakes:
        with self._runtime.mutex:
            self._mistakes = self._mistakes or Mistakes(self.lease, self.transaction, self.reject)
            return self._mistakes

    def note_request(self, words: list[bytes]) -> None:
        if mistakes := self._mistakes:
            mistakes.note_request(words)

    def locks_around_caller(self) -> list[LockLease]:
        locks = self._locks
        return locks.around_caller(self._task_id) if locks else []

    async def lend_during(self, result: Awaitable[bytes]) -> bytes:
        """Awaits the result of another job, which may need the slot of this one."""
        if not self._runtime.is_usable_here():
            return await result
        wait = Wait(self.lease, self._worker.slots, self._suspect)
        try:
            with wait.watching():
                return await result
        finally:
            with self._without_time_limit():
                await wait.take_slot_back()

    def take_lock(self, name: Name, options: LockOptions) -> object:
        locks, unawaited = self._locks_and_unawaited()
        taking = locks.take(word(name), options, self.transaction)
        return self._worker.client.present_lock(unawaited.note(taking))

    def steps_of(self, job: Job) -> StepCalls:
        if steps := self._steps:
            return steps
        worker, lease = self._worker, self.lease
        store = StepStore(lease, self, worker.committer, worker.entry_cache, self._runtime)
        of_delivery = job, lease, self, self._decision, store, *self._locks_and_unawaited()
        steps = StepCalls(*of_delivery, worker.client, worker.slots)
        with self._runtime.mutex:
            self._steps = self._steps or steps
            return self._steps

    def _locks_and_unawaited(self) -> tuple[JobLocks, UnawaitedCalls]:
        worker = self._worker
        with self._runtime.mutex:
            self._unawaited = self._unawaited or UnawaitedCalls(worker.client.is_blocking, self._refuse_test)
            self._locks = self._locks or JobLocks(
                worker.client,
                self.lease,
                worker.shard_check,
                self._countdown,
                self._new_lock_wait,
                self.decide,
            )
            return self._locks, self._unawaited

    def _refuse_test(self) -> None:
        raise self.reject(_TESTED_CALL)

    def _new_lock_wait(self, name: bytes, has_own_wait: bool) -> LockWait:
        worker = self._worker
        limit = math.inf if has_own_wait else worker.handler.lock_wait
        return LockWait(self.lease, worker.slots, self._suspect, name, limit, worker.client.timeout)

    async def _write_progress(self, stored: bytes) -> None:
        worker = self._worker
        with self._runtime.mutex:
            self._progress = self._progress or Progress(self.lease, worker.transport, worker.client.timeout)
        await self._progress.store(stored)

    # For the steps

    def decide(self, outcome: Outcome) -> BaseException:
        """Returns the error that the call must raise."""
        with self._runtime.mutex:
            self.lease.is_decided |= self._decision.is_open
            return self._decision.decide(outcome).error or Suspended()

    def reject(self, reason: str) -> BaseException:
        """Like `decide`, for a mistake of the program that no retry would cure."""
        return self.decide(outcome_for("rejected", self.lease, library_rejection(reason)))

    async def check_transaction(self) -> None:
        """Precedes the commit of the job or a step."""
        worker, mistakes = self._worker, self.mistakes
        mistakes.check_locks()
        await mistakes.check_names(self.transaction._commands, worker.transport, worker.client.timeout)

    def overrule(self, outcome: Outcome) -> BaseException:
        """Like `decide`, for a reply to QWAIT that has ended the delivery."""
        with self._runtime.mutex:
            self.lease.is_decided = True
            if mistake := self._decision.overrule(outcome):
                text = f"waits, although its handler has a bug: {mistake.error}"
                self._decision.outcome = outcome._replace(log_text=text)
        unsent = [
            it[1] for it in self.transaction._commands if it[1:] and it[0].upper() in (b"PUB", b"QSIGNAL")
        ]
        if outcome.kind == "waiting" and unsent and not self._worker.has_warned_of_unsent:
            # The job may mean that, or may wait for the answer to this message.
            self._worker.has_warned_of_unsent = True
            log.warning(_UNSENT, self.lease.label, shown(unsent[0]))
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
        self._worker.supervisor.forget_overrun(self.lease)

    def give_up_loop(self) -> None:
        self._worker.supervisor.give_up_loop(self.lease)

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
        if isinstance(first, asyncio.CancelledError) and self._worker.is_ending():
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
        if comes_from_child_process(first) and not self._worker.is_ending():
            await self._runtime.event().wait(clock() + _STOP_ARRIVES_WITHIN)
        if self._worker.is_ending():
            return outcome_for(
                "returned", lease, error, f"will run again, because the worker stops: {first!r}"
            )
        return outcome_for("failed", lease, error)

    # The parts of the handler's call

    def _without_time_limit(self) -> contextlib.AbstractContextManager[None]:
        return self._countdown.paused() if self._countdown else contextlib.nullcontext()

    async def _get_alone(self) -> None:
        slots = self._worker.slots
        self._suspect = Suspect(self.lease, slots, self._worker.client.timeout)
        with self._without_time_limit():
            await self._suspect.get_alone()
        if slots.is_stopping or self.lease.loss:
            raise self.decide(suspended(self.lease))

    async def _set_up(self, task: AnyTask) -> None:
        """If the job ended without this, its name would be forgotten too early."""
        client = self._worker.client
        try:
            with self._without_time_limit():
                await client.core.setups.of(task._retention).ensure(client.timeout, self.lease.received_at)
        except Error as error:
            if isinstance(error, AuthError):
                self._worker.fail(error)
            raise self.decide(outcome_for("no_room", self.lease, error)) from None

    async def _call_function(self, job: Job) -> None:
        client, handler, row = self._worker.client, self._worker.handler, self.lease.row
        task = handler.task
        if handler.is_json:
            try:
                self.data = from_json(job.body)
            except (ValueError, RecursionError) as error:
                raise library_rejection(f"the body is not JSON: {error}") from None
        if task and not client.core.setups.of(task._retention).is_current(row.get("retention")):
            await self._set_up(task)
        try:
            value = handler.function(client.task_job(task, job) if task else job)
            if not client.is_blocking:
                if not inspect.isawaitable(value):
                    raise WrongHandlerError("the handler of an AsyncClient must be an async function")
                value = await value
        except Suspended:
            # Hooks must not take a wait for an error.
            if not self._decision.outcome:
                raise
            return
        if value is not None and isinstance(value, (CoroutineType, GeneratorType, AsyncGeneratorType)):
            raise _error_for_unrun(value, client.is_blocking)
        if value is not None and (fault := fault_of_returned(value, self.transaction)):
            raise library_rejection(fault)
        if self._steps and not self._decision.outcome:
            await self._steps.before_return()
        may_have_result = task or handler.results_in_history or row["headers"] or "parent" in row
        if may_have_result and not self._decision.outcome:
            self._result = result_of(self.lease, value, handler, client.core.values)

    # The parts of the end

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
        needs_reply = self._result or self._listeners or lease.loss or lease.is_overdue()
        return is_empty(self.transaction) and not needs_reply

    def _try_commit_without_slot(self) -> bool:
        """Only a mere result may commit so. The next job could depend on other writes, or on locks.

        A job that a crash of the next job could kill keeps its slot too.
        """
        lease = self.lease
        if not (self._result and is_empty(self.transaction)):
            return False
        if lease.is_at_risk_in_crash() or lease.loss or lease.is_overdue():
            return False
        if self._locks and self._locks.holds_any():
            return False
        size = len(self._result.stored) + len(lease.message.body)
        if not self._worker.pending.try_start(size, self._commit_pending):
            return False
        with self._runtime.mutex:
            self._worker.supply.free_slot(lease)
        return True

    async def _commit_pending(self) -> None:
        outcome, committer = _INTERRUPTED, self._worker.pending_committer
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
                await worker.transport.send(info, worker.client.timeout)
        if lease.told_loss:
            return lost(lease, lease.told_loss)
        # A listener must not hear of success before the cluster has confirmed it.
        if is_empty(self.transaction) and not self._result and not self._listeners:
            # A late ACK still counts until the job is delivered again.
            return Outcome("done", lease.loss_error(lease.loss) if lease.loss else None)
        if not worker.supply.has(lease):
            return Outcome("lost", lease.loss_error(STOPPED))
        try:
            await self.check_transaction()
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
            if self._worker.on_outcome:
                self._worker.on_outcome(self.lease, outcome)
            if self._listeners:
                _call_listeners(self._listeners, outcome)
        finally:
            with self._runtime.mutex:
                # A NACK of a job that runs alone clears its crashes, so only the handler's own may.
                if self._suspect and outcome.kind not in _OWN_OUTCOMES:
                    self._suspect.share()
                self._worker.supply.finish(self.lease, outcome.nack, ack=outcome.needs_ack)
                if self._suspect:
                    self._suspect.share()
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
        if self._steps or self._locks or self._mistakes:
            with self._runtime.mutex:
                self._steps = self._locks = self._unawaited = self._mistakes = None
        if self._worker.on_outcome or (error is not None and any(map(self._ends_worker, leaves(error)))):
            return
        outcomes = self._outcome, self._decision.outcome
        if error is not None or (self._outcome and self._outcome.error is not None):
            drop_frames([error, *(outcome.error for outcome in outcomes if outcome)])

    def _ends_worker(self, error: BaseException) -> bool:
        """True for an error such as KeyboardInterrupt, and for the exit of a forked child."""
        if is_exit_of_handler(error):
            return self._runtime.is_inherited
        return not (isinstance(error, Exception | Suspended) or is_cancellation(error))

    def _log(self, outcome: Outcome) -> None:
        text, level = outcome.log_text, logging.ERROR if outcome.kind == "failed" else logging.WARNING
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
        except Exception, SystemExit:
            log.exception("a job.on_outcome callback failed")


def _explains_cancellation(error: BaseException) -> bool:
    """True for an error such as that of another task in a group. A timeout says nothing new."""
    first = next(leaves(error))
    return isinstance(first, Exception) and not isinstance(first, asyncio.TimeoutError)


def _error_for_unrun(value: Any, is_blocking: bool) -> UsageError:
    """Without this error, the job would be acknowledged although a part of it has not run."""
    if isinstance(value, CoroutineType):
        value.close()
    if not is_blocking:
        return UsageError(
            f"the handler has returned {value.__name__}() without running it; is await missing?"
        )
    if isinstance(value, CoroutineType):
        return WrongHandlerError("an async function needs an AsyncApp, or the worker of an AsyncClient")
    return WrongHandlerError("a handler must not be a generator, which nothing would run")
