"""The calls of durable steps in one delivery. docs/reference/tasks.md has the rules.

Invariant: once the `Decision` has an outcome or is closed, no call runs a function or writes.
"""

import asyncio
import contextlib
import functools
import inspect
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, NoReturn, Protocol, TypeVar

from ..._arguments import shown
from ..._errors import JobGoneError, StepFailedError, UsageError, WaitTimeoutError
from ..._hooks import around_step
from ..._io.runtime import Event, is_cancellation
from ..._jobs.format import TIMED_OUT, decode_value, encode_value
from ..._jobs.reasons import fitted, message_of
from ..._protocol.ports import clock
from ..._tasks.task import Retention
from ..._transaction import is_empty
from ..._values import InexactValueError
from ..errors import is_exit_of_handler, outcome_for, suspended
from ..job import Job, Suspended
from ..lease import JobLease
from ..locks import JobLocks
from ..rules.decision import Decision
from ..rules.outcome import Outcome
from ..rules.overlap import CallKind, Overlap
from ..settings import Binding
from ..slots import Slots
from ..unawaited import NOT_AWAITED, UnawaitedCalls
from .cache import Entry
from .matching import names_for
from .store import StepStore, StoreHost

T = TypeVar("T")
Encode = Callable[[object], bytes] | None
Decode = Callable[[bytes], Any]

_JOINED_MAX = 1024
_FAILED = b"error:"
_IS_STORED = (
    " (this failure is stored, because the handler made another call after it, so a retry repeats it; "
    "publish a new job, or rename the call)"
)
_OTHER_KIND = (
    "%r is a %s of this job, but the handler now makes it a %s, which would repeat its work; "
    "keep the old call until such jobs have ended"
)
_ONE_AT_A_TIME = "steps, waits and joins run one at a time; do not nest them, and await each: "
_ADVICE = {
    "parallel": "for work in parallel, use job.spawn and job.join; "
    "put a timeout inside the function of its step",
    "deadline": "for a signal with a deadline, use job.wait_for(name, timeout=seconds)",
    "join": "to wait for several children, use job.join(children), and then read each result",
}
# A wait in another task or thread than the handler's gives the calls beside it this time to begin.
_SIBLINGS_BEGIN_WITHIN = 0.05
_REFUSALS_UNTIL_GIVEN_UP = 10
# No job has more entries, so a finite loop has ended by then.
_REFUSALS_UNTIL_PARKED = 10_000

log = logging.getLogger("quorate")


class StepHost(StoreHost, Protocol):
    """What steps need from their delivery."""

    def is_in_handler_task(self) -> bool: ...

    def drop_handler(self) -> None: ...

    def give_up_loop(self) -> None: ...

    async def settle_progress(self) -> None: ...

    async def outcome_of(self, error: BaseException) -> Outcome: ...


@dataclass(eq=False, repr=False)
class StepCalls:
    _job: Job
    _lease: JobLease
    _host: StepHost
    _decision: Decision
    _store: StepStore
    _locks: JobLocks
    _unawaited: UnawaitedCalls
    _client: Binding
    _slots: Slots

    def __post_init__(self) -> None:
        self._core, self._runtime = self._client.core, self._slots.runtime
        self._overlap = Overlap()
        self._running_calls = 0
        self._failures: dict[bytes, str] = {}
        """The reasons of the errors that calls have raised. A later call shows they were caught."""
        self._waiting_for_turn: list[Event] | None = None
        self._joined: set[bytes] = set()
        self._to_replay: list[bytes] | None = None
        """The names of stored entries that the handler may still pass. New work empties it."""
        self._held_report: Callable[[], Awaitable[None]] | None = None
        self.present = self._client.present if self._client.is_blocking else self._unawaited.note

    # The calls of the handler

    async def step(
        self,
        name: bytes,
        function: Callable[[], object],
        encode: Encode = None,
        decode: Decode = decode_value,
    ) -> Any:
        stored = self._store.steps.get(name)
        if stored is None or not self._may_replay(name):
            await self._call_step(name, function, encode)
        elif not stored.startswith(_FAILED):
            return self._read(decode, stored)
        return await self._value_of_step(name, decode)

    async def wait(self, name: bytes, awaited: list[bytes]) -> Any:
        signals = self._store.signals
        if not (_is_closed(signals.get(name)) and self._may_replay(name)):
            await self._call(
                "wait", [name], lambda: _is_closed(signals.get(name)), lambda: self._wait(awaited)
            )
        entry = signals[name]
        if awaited[0] == b"SLEEP":
            return None
        if entry.state == b"timeout" or entry.value == TIMED_OUT:
            await self._note_failure(name, "the signal has not come in time")
            note = _IS_STORED if name in self._store.steps else ""
            raise WaitTimeoutError(f"the signal {shown(name)!r} has not come in time{note}")
        return None if entry.value is None else self._read(decode_value, entry.value)

    async def receive(
        self, name: bytes, options: list[bytes], or_close: bool, decode: Callable[[bytes, bytes], Any]
    ) -> Any:
        label, repetitions = name, 0
        while True:
            entry = await self._receive(label, options)
            has_timed_out = entry.state == b"timeout" or entry.value == TIMED_OUT
            message = None if has_timed_out else self._read(functools.partial(decode, label), entry.value)
            if message is not None or entry.is_inbox_closed or not or_close:
                return message
            # `time_out_receive` has ended the wait, but the inbox is still open.
            repetitions += 1
            label, options = b"%s (close %d)" % (name, repetitions), [b"CLOSE"]

    async def _receive(self, name: bytes, options: list[bytes]) -> Entry:
        def is_stored() -> bool:
            entry = self._store.receives.get(name)
            if entry and entry.state == b"timeout" and b"CLOSE" in options:
                return entry.is_inbox_closed
            return _is_closed(entry)

        if not (is_stored() and self._may_replay(name)):
            await self._call("wait", [name], is_stored, lambda: self._wait([b"INBOX", name, *options]))
        return self._store.receives[name]

    async def spawn(
        self, name: bytes, publications: list[list[bytes]], is_list: bool, tasks: Sequence[Retention] = ()
    ) -> list[tuple[bytes, int]]:
        """Takes the PUB of each child, and returns its name and id."""
        store = self._store
        names = [b"%s %d" % (name, number) for number in range(len(publications))] if is_list else [name]

        def is_stored() -> bool:
            if is_list:
                names[:] = self._match(name, names, [words[2] for words in publications])
            for each in names:
                if each in store.steps and each not in store.children:
                    raise self._fail_delivery(UsageError(_OTHER_KIND % (shown(each), "step", "child")))
            return all(each in store.children for each in names)

        def publish() -> Awaitable[list[int]]:
            return store.spawn(dict(zip(names, publications, strict=True)), tasks, self._core.hooks)

        ids = await self._call("spawn", names, is_stored, publish)
        return list(zip(names, ids or [store.children[each].id for each in names], strict=True))

    def _match(self, prefix: bytes, by_position: list[bytes], bodies: list[bytes]) -> list[bytes]:
        with self._runtime.mutex:
            self._overlap.unclaim(by_position)
            try:
                names = names_for(prefix, by_position, bodies, self._store.children, self._overlap.is_claimed)
            except UsageError as error:
                raise self._fail_delivery(error) from None
            self._overlap.claim(names)
            return names

    async def join(self, names: Sequence[bytes]) -> None:
        self._joined.update(names)
        await self._call("join", (), lambda: all(map(self._has_ended, names)), lambda: self._join(names))

    async def result(self, name: bytes, decode: Decode = decode_value) -> Any:
        self._joined.add(name)
        if not (self._has_ended(name) and self._may_replay(None)):
            await self.join([name])
        if name not in self._store.steps:
            child = self._store.children[name]
            if child.state == b"failed":
                await self._note_failure(name, shown(child.value))
                raise _failure(name, shown(child.value))
            if child.value is not None:
                return self._read(decode, child.value)
            await self._copy_result_key(name)
        return await self._value_of_step(name, decode)

    # The progress of a task

    async def report(self, write: Callable[[], Awaitable[None]]) -> None:
        """Holds a report back during a replay, in which progress would begin again at its start."""
        if not self._store.is_loaded:
            await self._in_turn(self._load)
        self._held_report = write
        with self._runtime.mutex:
            is_replaying = self._is_replaying()
        # A loop that only reports must not stop other tasks.
        await (self._runtime.pause() if is_replaying else self.write_held_report())

    async def write_held_report(self) -> None:
        write, self._held_report = self._held_report, None
        if write:
            await write()

    def _is_replaying(self) -> bool:
        store, names = self._store, self._to_replay
        if names is None:
            names = self._to_replay = [*store.steps, *store.signals, *store.receives, *store.children]
        while names:
            is_unread = _is_closed(store.children.get(names[-1])) and names[-1] not in self._joined
            if is_unread or not self._overlap.is_claimed(names[-1]):
                return True
            names.pop()
        return False

    # The end of the handler

    async def before_return(self) -> None:
        """Names the children whose failures the handler has caught, so that REDRIVE skips them."""
        await self.write_held_report()
        caught = [name for name in self._failures.copy() if name in self._store.children]
        for at in range(0, 0 if self._running_calls else len(caught), _JOINED_MAX):
            await self._store.wait([b"CHILDREN", *caught[at : at + _JOINED_MAX]])

    def check_return(self) -> None:
        """Raises an error if a call still runs."""
        with self._runtime.mutex:
            if advice := self._overlap.at_return():
                raise self._host.reject(_ONE_AT_A_TIME + _ADVICE[advice])
            if self._running_calls:
                raise UsageError(NOT_AWAITED)

    async def settle_wait(self) -> None:
        """Waits for the reply to a QWAIT that is on its way, because it may change the outcome."""
        await self._store.settle_wait()

    # What all calls share

    def _may_replay(self, name: bytes | None) -> bool:
        """Admits a call whose value is stored. After False, `_call` decides what happens to it.

        Each delivery repeats all earlier calls. So this takes no mutex, and reads no clock.
        """
        if not self._decision.is_open or self._lease.loss or self._slots.is_stopping:
            return False
        return not self._locks.holds_any() and (name is None or self._overlap.claim_stored(name))

    async def _call(
        self,
        kind: CallKind,
        names: Sequence[bytes],
        is_stored: Callable[[], bool],
        work: Callable[[], Awaitable[T]],
    ) -> T | None:
        """Does the work of a call, unless its value is stored."""
        if refusal := self._begin_call(names):
            await self._refuse(refusal)
        caught, has_begun = self._failures.copy(), False
        try:
            if not self._store.is_loaded:
                await self._in_turn(self._load)
            if is_stored():
                return None
            self._begin_work(kind)
            has_begun = True
            if caught or self._store.unanswered_wait:
                await self._in_turn(lambda: self._catch_up(caught))
            self._to_replay = []
            if self._held_report:
                await self.write_held_report()
                self._host.check_open()
            return await work()
        except BaseException as error:
            if is_cancellation(error):
                await self._note_cancellation(kind, names, error)
            raise
        finally:
            with self._runtime.mutex:
                self._running_calls -= 1
                if has_begun:
                    self._overlap.end()

    def _begin_call(self, names: Sequence[bytes]) -> BaseException | None:
        with self._runtime.mutex:
            try:
                self._host.check_open()
            except BaseException as error:
                return error
            if self._slots.is_stopping:
                return self._host.decide(suspended(self._lease, "the worker stops"))
            if misuse := self._claim(names):
                return self._host.reject(misuse)
            self._running_calls += 1
            return None

    def _claim(self, names: Sequence[bytes]) -> str | None:
        if self._job.group not in (None, b"default") or self._lease.is_dead_letter():
            return "neither dead letters nor other groups than default have steps; publish a job for this"
        if self._locks.holds_any() and self._overlap.running != "step":
            return "the job holds a lock outside of its steps; call job.lock inside the step that needs it"
        return self._overlap.claim(names)

    def _begin_work(self, kind: CallKind) -> None:
        with self._runtime.mutex:
            if not self._decision.is_open:
                self._host.check_open()
            if advice := self._overlap.begin(kind):
                raise self._host.reject(_ONE_AT_A_TIME + _ADVICE["parallel" if kind == "step" else advice])

    async def _refuse(self, error: BaseException) -> NoReturn:
        """Keeps a handler that catches every error in a loop from stopping the whole worker."""
        # Calls that are refused together all read the same number, and so count once.
        decision = self._decision
        refusals = decision.refused_calls + 1
        await self._runtime.pause()
        is_new = refusals > decision.refused_calls
        decision.refused_calls = max(refusals, decision.refused_calls)
        if is_new and refusals == _REFUSALS_UNTIL_GIVEN_UP:
            log.error(
                "the handler of %s is still running after its delivery has ended; a loop probably catches "
                "every error. Let Suspended and step errors propagate",
                self._lease.label,
            )
            self._host.give_up_loop()
        if refusals >= _REFUSALS_UNTIL_PARKED:
            self._host.drop_handler()
            await self._runtime.park()
        raise error if refusals < _REFUSALS_UNTIL_GIVEN_UP else Suspended("this delivery has ended")

    async def _in_turn(self, work: Callable[[], Awaitable[None]]) -> None:
        """Calls that overlap prepare one after the other, so that only the first sends anything."""
        while True:
            with self._runtime.mutex:
                if self._waiting_for_turn is None:
                    waiting = self._waiting_for_turn = []
                    break
                self._waiting_for_turn.append(event := self._runtime.event())
            await event.wait(math.inf)
        try:
            self._host.check_open()
            await work()
        finally:
            with self._runtime.mutex:
                self._waiting_for_turn = None
            for event in waiting:
                event.set()
        self._host.check_open()

    async def _load(self) -> None:
        if not self._store.is_loaded:
            await self._store.load()

    async def _catch_up(self, caught: dict[bytes, str]) -> None:
        """Stores caught errors. Otherwise a later delivery could succeed there after the undo."""
        await self._store.settle_wait()
        for name, reason in caught.items():
            if name not in self._store.steps:
                self._host.check_open()
                await self._store.store(name, _FAILED + fitted(reason))
                if not self._store.steps[name].startswith(_FAILED):
                    raise self._host.decide(suspended(self._lease, "the step has committed after all"))
            self._failures.pop(name, None)

    async def _note_failure(self, name: bytes, reason: str) -> None:
        # Calls that were begun together with this one must not take the error for a caught one.
        await self._runtime.pause()
        self._failures[name] = reason

    def _fail_delivery(self, error: UsageError) -> BaseException:
        """Another version of the handler may go on, so this one must not undo its work."""
        return self._host.decide(outcome_for("failed", self._lease, error))

    def _read(self, decode: Decode, stored: bytes) -> Any:
        try:
            return decode(stored)
        except UsageError as error:
            raise self._fail_delivery(error) from None

    # Steps

    async def _call_step(self, name: bytes, function: Callable[[], object], encode: Encode) -> None:
        steps = self._store.steps
        await self._call("step", [name], lambda: name in steps, lambda: self._run(name, function, encode))

    async def _run(self, name: bytes, function: Callable[[], object], encode: Encode) -> None:
        if name in self._store.children:
            raise self._fail_delivery(UsageError(_OTHER_KIND % (shown(name), "child", "step")))
        try:
            self._locks.begin_step()
            await self._run_and_store(name, function, encode)
        except BaseException as error:
            if isinstance(error, Exception) or is_exit_of_handler(error):
                self._fail(name, await self._host.outcome_of(error))
            elif not is_cancellation(error):
                self._host.decide(outcome_for("failed", self._lease, error))
            raise
        finally:
            self._locks.release()

    async def _run_and_store(self, name: bytes, function: Callable[[], object], encode: Encode) -> None:
        transaction, hooks = self._job.transaction, self._core.hooks
        with transaction._set_aside(), around_step(hooks, self._job, name):
            outer_calls = self._unawaited.set_aside()
            try:
                value = function()
                if inspect.isawaitable(value) and not self._client.is_blocking:
                    value = await value
                self._unawaited.check()
            finally:
                self._unawaited.restore(outer_calls)
            self._host.check_open()
            stored = self._encode(name, value, encode)
            if is_empty(transaction):
                await self._store.store(name, stored)
            else:
                await self._store.commit(name, stored, transaction, hooks)

    def _encode(self, name: bytes, value: object, encode: Encode) -> bytes:
        try:
            if encode:
                return encode(value)
            stored = encode_value(value)
            self._core.values.check("step", value, name)
        except InexactValueError as error:
            raise self._host.reject(str(error)) from None
        except Exception as error:
            fault = f"the value of the step {shown(name)!r} is neither JSON nor bytes"
            raise self._host.reject(f"{fault}: {message_of(error)}") from None
        return stored

    def _fail(self, name: bytes, outcome: Outcome) -> None:
        """Raises `StepFailedError` if the step will not run again, or else ends the delivery."""
        nack = outcome.nack
        if not (nack and self._decision.is_open and outcome.fails_for_good(self._lease.is_last_attempt())):
            self._host.decide(outcome)
            return
        text = "the step %r of %s has failed permanently"
        log.warning(text, shown(name), self._lease.label, exc_info=outcome.error)
        self._failures[name] = nack.reason or ""
        raise _failure(name, nack.reason or "") from outcome.error

    async def _note_cancellation(
        self, kind: CallKind, names: Sequence[bytes], cancellation: BaseException
    ) -> None:
        """A step that is cancelled has failed. Any other call may be repeated."""
        if kind != "step":
            self._overlap.unclaim(names)
            return
        (name,) = names
        text = f"the step {shown(name)!r} was cancelled, for example by a timeout around it"
        error = TimeoutError(text)
        error.__cause__ = cancellation
        outcome = outcome_for("failed", self._lease, error)._replace(is_provisional=True)
        if not self._store.is_loaded or name in self._store.steps:
            # The step may be stored, so the handler must not undo anything.
            self._host.decide(outcome)
            return
        if self._lease.is_last_attempt():
            # If all tasks were cancelled, the worker returns the job now, and nothing is undone.
            with contextlib.suppress(asyncio.CancelledError):
                await self._runtime.pause()
        self._fail(name, outcome)

    async def _value_of_step(self, name: bytes, decode: Decode) -> Any:
        stored = self._store.steps[name]
        if stored.startswith(_FAILED):
            await self._runtime.pause()  # A loop that reads a failure again must not stop other tasks.
            raise _failure(name, shown(stored[len(_FAILED) :]), _IS_STORED)
        return self._read(decode, stored)

    # Waits and children

    async def _wait(self, awaited: list[bytes]) -> None:
        # After QWAIT, a job that waits for two things at once could no longer become a dead letter.
        if self._host.is_in_handler_task():
            await self._runtime.pause()
        else:
            await self._runtime.event().wait(clock() + _SIBLINGS_BEGIN_WITHIN)
        await self._host.settle_progress()
        await self._store.wait(awaited)

    def _has_ended(self, child: bytes) -> bool:
        return child in self._store.steps or _is_closed(self._store.children.get(child))

    async def _join(self, names: Sequence[bytes]) -> None:
        names = [name for name in names if not self._has_ended(name)]
        for at in range(0, len(names), _JOINED_MAX):
            await self._wait([b"CHILDREN", *names[at : at + _JOINED_MAX]])

    async def _copy_result_key(self, name: bytes) -> None:
        """Reads stored data: workers up to 0.3.0 put the result of a child only into a key."""
        stored = await self._store.read_result_key(name)
        if stored is None:
            why = "its worker has stored no result, or that has expired"
            raise JobGoneError(f"the child {shown(name)!r} is done, but {why}", why)
        self._host.check_open()
        await self._store.store(name, stored)


def _is_closed(entry: Entry | None) -> bool:
    return entry is not None and entry.state != b"open"


def _failure(name: bytes, reason: str, note: str = "") -> StepFailedError:
    summary, newline, trace = reason.partition("\n")
    return StepFailedError(f"{shown(name)!r} has failed: {summary}{note}{newline}{trace}", reason)
