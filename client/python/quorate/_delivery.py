"""One delivery, from the start of its handler to its answer.

Invariant: each delivery ends in one call of `_finish`, which alone logs the outcome, reports it,
and sends an ACK or NACK. Only `answer` and `give_up` call it, and the worker calls one of them.
"""

import asyncio
import contextlib
import logging
import math
from contextvars import Context, copy_context
from typing import Any

from . import _outcomes as outcomes
from ._arguments import Name, word
from ._countdown import Countdown
from ._decision import Decision
from ._errors import Error, UsageError, lacking_level
from ._hooks import around_handle
from ._io.runtime import is_cancellation
from ._job_context import current_job
from ._job_format import idempotency_key, to_json
from ._job_lease import JobLease
from ._job_locks import JobLocks
from ._job_progress import Progress
from ._job_values import parse_body, result_command
from ._jobs import NOT_PARSED, Job, Listener, LockOptions, StepCalls, Suspended, new_job
from ._outcomes import Outcome
from ._protocol.ports import clock
from ._protocol.request import Request, Resend
from ._steps import Steps
from ._transaction import is_empty, transaction_with
from ._unawaited import UnawaitedCalls
from ._worker_context import WorkerContext

_INTERRUPTED = outcomes.returned(Error("the worker was interrupted"))
_MIXED_GROUP = (
    "%s has raised a group of errors that ask for different outcomes (%s), and only the first counts; "
    "catch the group, and raise the error that should decide"
)

log = logging.getLogger("quorate")


class WrongHandlerError(UsageError):
    """The handler is of the wrong kind. All jobs would become dead letters, so the worker ends."""


class Delivery:
    # Most jobs need none of these, so they are created at their first use.
    data: Any = NOT_PARSED
    _countdown: Countdown | None = None
    _locks: JobLocks | None = None
    _steps: Steps | None = None
    _progress: Progress | None = None
    _unawaited: UnawaitedCalls | None = None
    _hook_context: Context | None = None
    """The variables that hooks have set for the handler."""
    _result: list[bytes] | None = None
    """The command that stores the result."""
    _error: BaseException | None = None
    """That of the handler."""
    _listeners: list[Listener] | None = None
    _outcome: Outcome | None = None
    _is_dropped = False

    def __init__(self, lease: JobLease, worker: WorkerContext, task_id: int) -> None:
        """`task_id` names the task or thread that will run the handler."""
        self.lease = lease
        self.transaction = transaction_with(worker.core.values)
        self._worker = worker
        self._task_id = task_id
        self._decision = Decision(lease)
        if worker.handler.time_limit < math.inf:
            self._countdown = Countdown(worker.handler.time_limit)

    # For the worker

    @property
    def deadline(self) -> float:
        """When the handler reaches its time limit. It needs the mutex."""
        return self._countdown.deadline if self._countdown and not self._decision.is_closed else math.inf

    @property
    def has_handler_ended(self) -> bool:
        return self.transaction._is_sealed

    def is_dropped(self) -> bool:
        """True if the handler must never be resumed, because no exception ends it."""
        return self._is_dropped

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
            elif handler.is_json or (row and (row["headers"] or "parent" in row)):
                await self._call_with_values(job)
            else:
                await handler.function(job)
            if self._countdown or self._unawaited:
                self._check_return()
        except GeneratorExit:
            raise
        except BaseException as error:
            self._error = error
        self._decision.is_closed = self.transaction._is_sealed = True

    async def answer(self) -> None:
        """Ends the delivery after its handler. Raises an error of it that must end the worker."""
        outcome, error, self._error = _INTERRUPTED, self._error, None
        try:
            if self._steps:
                await self._steps.settle_wait()
            if self._progress:
                await self._progress.settle()
            decided = self._decision.outcome
            if decided and not (decided.is_cancellation and error and _explains_cancellation(error)):
                outcome = decided
            elif error is not None:
                outcome = await self.outcome_of(error)
            elif self._needs_only_ack():
                outcome = outcomes.NEEDS_ACK
            else:
                outcome = await self._commit()
            if self._progress and outcome.error:
                await self._progress.keep()
        finally:
            self._finish(outcome)
        if error is not None and any(map(_ends_worker, outcomes.leaves(error))):
            raise error

    def give_up(self, why: str, outcome: Outcome | None = None) -> None:
        """Ends the delivery although its handler may still run. An earlier decision stands."""
        with self._worker.runtime.mutex:
            self._decision.is_closed = True
            self.lease.keeper.end(self.lease, why)
            decided = self._decision.outcome
        if self._progress:
            self._progress.keep_in_background()
        if outcome and (not decided or decided.is_cancellation):
            self._finish(outcome)
        else:
            self._finish(decided or outcomes.returned(outcomes.loss_error(self.lease, why)))

    # For the job

    def on_outcome(self, listener: Listener) -> None:
        with self._worker.runtime.mutex:
            listeners = self._listeners = self._listeners or []
            listeners.append(listener)
        if self._outcome:
            _call_listeners(listeners, self._outcome)

    def set_progress(self, value: object) -> object:
        return self._worker.handler.present(self._store_progress(value))

    def idempotency_key(self, label: bytes) -> str:
        lease, message = self.lease, self.lease.message
        if not lease.has_detail("salt"):
            # Any other key would change with the upgrade, and the effect would be repeated.
            raise self._decision.decide(outcomes.without_room(lease, lacking_level("idempotency_key", 5)))
        group = message.group or b"default"
        return idempotency_key(lease.row["salt"], message.topic, group, lease.row["first_id"], label)

    def take_lock(self, name: Name, options: LockOptions) -> object:
        worker = self._worker
        with worker.runtime.mutex:
            unawaited = self._unawaited = self._unawaited or UnawaitedCalls(self._worker.handler.is_blocking)
            locks = self._locks = self._locks or JobLocks(
                worker.core, worker.timeout, self.lease, worker.shard_check, self._countdown, worker.wake
            )
        return worker.handler.present_lock(unawaited.note(locks.take(word(name), options, self.transaction)))

    def steps_of(self, job: Job) -> StepCalls:
        if steps := self._steps:
            return steps
        with self._worker.runtime.mutex:
            unawaited = self._unawaited = self._unawaited or UnawaitedCalls(self._worker.handler.is_blocking)
            self._steps = self._steps or Steps(job, self.lease, self._decision, unawaited, self, self._worker)
            return self._steps

    async def _store_progress(self, value: object) -> None:
        stored = b"json:" + to_json(value)
        self._worker.core.values.check("progress", value)
        with self._worker.runtime.mutex:
            progress = self._progress = self._progress or Progress(self.lease, self._worker.timeout)
        await progress.store(stored)

    def warn_of_early_release(self) -> None:
        if not self._worker.has_warned_of_lock:
            self._worker.has_warned_of_lock = True
            log.warning("job.transaction was written under a lock that ends before the commit; use job.lock")

    # For the steps

    def is_in_handler_task(self) -> bool:
        return self._worker.runtime.task_id() == self._task_id

    def drop_handler(self) -> None:
        self._is_dropped = True
        self._worker.forget_handler(self.lease)

    def holds_lock(self) -> bool:
        return self._locks is not None and self._locks.holds_any()

    def release_locks(self) -> None:
        if self._locks:
            self._locks.release()

    async def keep_progress(self) -> None:
        if self._progress:
            await self._progress.keep()

    async def outcome_of(self, error: BaseException) -> Outcome:
        """Says what an error of the handler, of a step or of the commit means for the job."""
        lease, first = self.lease, next(outcomes.leaves(error))
        if isinstance(first, WrongHandlerError):
            self._worker.fail(UsageError(*first.args))
            return outcomes.returned(first)
        if lease.told_loss:
            return outcomes.lost(lease, lease.told_loss)
        # A handler also gets CancelledError if it awaits a task that was cancelled.
        if isinstance(first, asyncio.CancelledError) and self._worker.supply.is_stopping:
            return outcomes.returned(first)
        if outcomes.is_mixed(error):
            names = ", ".join(dict.fromkeys(type(leaf).__name__ for leaf in outcomes.leaves(error)))
            log.warning(_MIXED_GROUP, lease.label, names)
        if outcome := outcomes.chosen_by(lease, first):
            return outcome
        if self._locks and self._locks.has_lacked_room(first):
            return outcomes.without_room(lease, first)
        if self._locks and await self._locks.explain(first):
            return outcomes.without_lock(first)
        return outcomes.failed(lease, error)

    # The parts of the end

    async def _call_with_values(self, job: Job) -> None:
        if self._worker.handler.is_json:
            self.data = parse_body(job.body)
        try:
            value = await self._worker.handler.function(job)
        except Suspended:
            # Hooks must not take a wait for an error.
            if not self._decision.outcome:
                raise
        if not self._decision.outcome:
            self._result = result_command(self.lease, value, self._worker.core.values)

    def _check_return(self) -> None:
        if self._countdown and clock() > self._countdown.deadline:
            raise TimeoutError("the handler has returned after its time limit")
        with self._worker.runtime.mutex:
            try:
                if self._unawaited:
                    self._unawaited.check()
                if self._steps:
                    self._steps.check_return()
            finally:
                # Under the same mutex, so that no thread can begin a call in between.
                self._decision.is_closed = True

    def _needs_only_ack(self) -> bool:
        lease = self.lease
        return is_empty(self.transaction) and not (self._result or lease.loss or lease.is_overdue())

    async def _commit(self) -> Outcome:
        lease, worker = self.lease, self._worker
        if lease.is_overdue():
            # The loop was blocked. A new delivery to this worker arrives before this reply.
            with contextlib.suppress(Error):
                info = Request([b"QINFO", lease.message.topic], Resend.READ)
                await lease.keeper.transport.send(info, worker.timeout)
        if lease.told_loss:
            return outcomes.lost(lease, lease.told_loss)
        if is_empty(self.transaction) and not self._result:
            # A late ACK still counts until the job is delivered again.
            return Outcome(outcomes.loss_error(lease, lease.loss) if lease.loss else None, needs_ack=True)
        if not worker.supply.has(lease):
            return Outcome(outcomes.loss_error(lease, "the worker has stopped"))
        try:
            return await worker.committer.commit(lease, self.transaction, self._result, self._hook_context)
        except Exception as error:
            return await self.outcome_of(error)

    def _finish(self, outcome: Outcome) -> None:
        if outcome.nack:
            with self._worker.runtime.mutex:
                self.lease.announced_nack = outcome.nack
                if outcome.is_failure and not self._worker.supply.has(self.lease):
                    # The end of the grace has returned the job while this thread was on its way.
                    outcome = outcomes.returned(outcomes.loss_error(self.lease, "the worker has stopped"))
        self._outcome = outcome
        try:
            if outcome.log_text:
                traceback = outcome.error if outcome.logs_traceback else None
                log.log(outcome.log_level, "%s %s", self.lease.label, outcome.log_text, exc_info=traceback)
            if self._listeners:
                _call_listeners(self._listeners, outcome)
        finally:
            with self._worker.runtime.mutex:
                self._worker.supply.finish(self.lease, outcome.nack, ack=outcome.needs_ack)
                if self._steps and (outcome.is_failure or not outcome.error):
                    self._worker.entry_cache.take(self.lease.message.id)
                if self._locks:
                    self._locks.release()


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
            log.exception("a function of job.on_outcome has failed")


def _explains_cancellation(error: BaseException) -> bool:
    """True for an error such as that of another task in a group. A timeout says nothing new."""
    first = next(outcomes.leaves(error))
    return isinstance(first, Exception) and not isinstance(first, asyncio.TimeoutError)


def _ends_worker(error: BaseException) -> bool:
    """True for an error such as KeyboardInterrupt or SystemExit."""
    return not (isinstance(error, Exception | Suspended) or is_cancellation(error))
