"""The durable steps of one delivery. docs/coding/writing-a-library.md has the rules.

Invariant: once `outcome` is set, the delivery ends with it, whatever the handler does afterwards.
"""

import contextlib
import inspect
import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from ._arguments import shown, word
from ._core import Core
from ._errors import (
    ClosedError,
    ConflictError,
    InDoubtError,
    JobGoneError,
    RefusedError,
    StepFailedError,
    UnavailableError,
    WaitTimeoutError,
    has_cause,
    lacks_room,
)
from ._hooks import publish_with_hooks, step_with_hooks
from ._io.runtime import Event
from ._job_answers import Nack
from ._job_commits import Committer, after_lack_of_room, after_loss, after_rejection
from ._job_format import TIMED_OUT, decode_value, encode_value, result_key
from ._job_locks import JobLocks
from ._jobs import Job, Outcome, Reject, Suspended
from ._messages import receipt
from ._protocol.request import Request, Resend
from ._protocol.routing import topic_name
from ._reasons import fitted, message_of, reason_of
from ._transaction import exec_replies, exec_request, is_empty

_NAME_BYTES_MAX = 256
_JOINED_MAX = 1024
_FAILED = b"error:"


@dataclass
class StepCrew:
    """What steps need from their worker."""

    core: Core
    committer: Committer
    locks: JobLocks
    outcome_of: Callable[[BaseException, Job], Awaitable[Outcome]]
    is_stopping: Callable[[], bool]
    is_blocking: bool
    has_level_4: bool = False


class Steps:
    def __init__(self, job: Job, crew: StepCrew) -> None:
        self.outcome: Outcome | None = None
        self.may_have_waited = False
        self.running_calls = 0
        self._job = job
        self._crew = crew
        self._entries: dict[tuple[bytes, bytes], Any] = {}
        self._is_loaded = crew.has_level_4 and "steps" not in (job._lease.row or ())
        self._names: set[bytes] = set()
        self._raised: tuple[bytes, str] | None = None
        """The name and the reason of an error. If another call follows, it was caught."""
        self._may_overlap = False
        self._behind_preparation: list[Event] | None = None

    async def step(self, name: bytes, function: Callable[[], object]) -> Any:
        with self._call(name):
            await self._prepare()
            if (b"step", name) not in self._entries:
                await self._run(name, function)
            return self._value_of_step(name)

    async def wait(self, name: bytes, awaited: list[bytes]) -> Any:
        with self._call(name):
            await self._prepare()
            entry = self._entries.get((b"signal", name))
            if not entry or entry["state"] == b"open":
                (entry,) = await self._wait(awaited)
            if awaited[0] == b"SLEEP":
                return None
            if entry["state"] == b"timeout" or entry["value"] == TIMED_OUT:
                self._raised = name, "the signal has not come in time"
                raise WaitTimeoutError(f"the signal {shown(name)!r} has not come in time")
            return None if entry["value"] is None else decode_value(entry["value"])

    async def spawn(self, name: bytes, publication: list[bytes]) -> int:
        async def send(commands: list[list[bytes]]) -> list[Any]:
            words = [*commands[0], b"PARENT", *self._delivery(), name]
            return [await self._crew.committer.write(self._job, lambda: _repeatable(words), is_step=True)]

        with self._call(name, may_overlap=True):
            await self._prepare()
            if entry := self._entries.get((b"child", name)):
                return int(entry["id"])
            with self._ending_on_errors():
                (id,) = await publish_with_hooks(self._crew.core.hooks, [publication], send)
            self._note_progress(id)
            return int(id)

    async def join(self, names: Sequence[bytes]) -> None:
        with self._call():
            await self._prepare()
            await self._join(names)

    async def result(self, name: bytes) -> Any:
        with self._call():
            await self._prepare()
            await self._join([name])
            if (b"step", name) not in self._entries:
                entry = self._entries[b"child", name]
                if entry["state"] == b"failed":
                    self._raised = name, shown(entry["value"])
                    raise _failure(*self._raised)
                if entry["value"] is not None:
                    return decode_value(entry["value"])
                await self._adopt_result_key(name, entry)
            return self._value_of_step(name)

    @contextlib.contextmanager
    def _call(self, name: bytes | None = None, *, may_overlap: bool = False) -> Iterator[None]:
        self._check_running()
        if self._crew.is_stopping():
            raise self._end(Outcome(Suspended("the worker stops"), Nack(keep=True)))
        if misuse := self._misuse(name, may_overlap):
            raise self._reject(misuse)
        if name is not None:
            self._names.add(name)
        self.running_calls, self._may_overlap = self.running_calls + 1, may_overlap
        try:
            yield
        finally:
            self.running_calls -= 1

    def _misuse(self, name: bytes | None, may_overlap: bool) -> str | None:
        job = self._job
        if job.group not in (None, b"default") or job._lease.is_dead_letter():
            return "neither dead letters nor other groups than default have steps; publish a job for this"
        if self.running_calls and not (may_overlap and self._may_overlap):
            return "steps, waits and joins run one at a time; do not nest them, and await each"
        if self._crew.locks.held.get(job._lease):
            return "the job holds a lock outside of its steps; call job.lock inside the step that needs it"
        if name in self._names:
            return f"the name {shown(name)!r} is used twice; in a loop, put a number into it"
        if name is not None and not 0 < len(name) <= _NAME_BYTES_MAX:
            return f"a name must have 1 to {_NAME_BYTES_MAX} bytes, not {len(name)}"
        return None

    def _check_running(self) -> None:
        if self.outcome and self.outcome.error:
            raise self.outcome.error
        if loss := self._job._lease.reason_of_loss():
            raise self._end(after_loss(self._job, loss))
        self._job.transaction._check_open()

    async def _prepare(self) -> None:
        """Reads the entries, and stores a caught error. Of overlapping spawns, one does that."""
        while self._behind_preparation is not None:
            self._behind_preparation.append(event := self._crew.core.transport.runtime.event())
            await event.wait(math.inf)
            self._check_running()
        events: list[Event] = []
        self._behind_preparation = events
        try:
            if not self._is_loaded:
                await self._load()
            if self._raised and (b"step", self._raised[0]) not in self._entries:
                name, reason = self._raised
                await self._store(name, _FAILED + fitted(reason))
                if not self._entries[b"step", name]["value"].startswith(_FAILED):
                    raise self._end(Outcome(Suspended("the step has committed after all"), Nack(keep=True)))
            self._raised = None
        finally:
            self._behind_preparation = None
            for event in events:
                event.set()

    async def _load(self) -> None:
        rows = await self._send([b"QSTEPS", self._job.topic, word(self._job.id)])
        if rows is None:
            raise self._end_as_stale()
        self._note(rows)
        self._is_loaded = self._crew.has_level_4 = True

    def _note(self, rows: list[Any]) -> None:
        for row in rows:
            self._entries[b"signal" if row["kind"] == b"sleep" else row["kind"], row["name"]] = row

    async def _run(self, name: bytes, function: Callable[[], object]) -> None:
        job, crew = self._job, self._crew
        try:
            with job.transaction._set_aside(), step_with_hooks(crew.core.hooks, job, name):
                stored = await self._evaluate(name, function)
                self._check_running()
                await (self._store if is_empty(job.transaction) else self._commit)(name, stored)
        except Exception as error:
            outcome = self.outcome or await crew.outcome_of(error, job)
            nack = outcome.nack
            if self.outcome or not nack or nack.keep or not (nack.dead or job.is_last_attempt):
                self._end(outcome)
                raise
            self._raised = name, nack.reason or ""
            raise _failure(*self._raised) from error
        except BaseException as error:
            self._end(Outcome(error, Nack(backoff=True, reason=reason_of(error))))
            raise
        finally:
            if crew.locks.held:
                with crew.core.transport.runtime.mutex:
                    crew.locks.release(job._lease)

    async def _evaluate(self, name: bytes, function: Callable[[], object]) -> bytes:
        lease = self._job._lease
        outer_calls, lease.calls = lease.calls, None
        try:
            value = function()
            if inspect.isawaitable(value) and not self._crew.is_blocking:
                value = await value
            lease.check_awaited()
        finally:
            lease.calls = outer_calls
        try:
            return encode_value(value)
        except Exception as error:
            fault = f"the value of the step {shown(name)!r} is neither JSON nor bytes"
            raise self._reject(f"{fault}: {message_of(error)}") from None

    async def _store(self, name: bytes, stored: bytes) -> None:
        await self._note_step(name, stored, await self._send([b"QSTEP", *self._delivery(), name, stored]))

    async def _commit(self, name: bytes, stored: bytes) -> None:
        job = self._job
        commands = [*job.transaction._commands, [b"QSTEP", *self._delivery(), name, stored]]

        async def send(final: list[list[bytes]]) -> list[Any]:
            def request() -> Request:
                return exec_request(job.transaction, Resend.REPEAT, final, strict=True)

            return exec_replies(await self._crew.committer.write(job, request, is_step=True), strict=True)

        with self._ending_on_errors(is_step=True):
            try:
                reply = (await publish_with_hooks(self._crew.core.hooks, commands, send))[-1]
            except RefusedError as error:
                if error.command != len(commands) or not has_cause(error, "step_stored", "delivery_ended"):
                    raise
                reply = 2 if has_cause(error, "step_stored") else 0
        await self._note_step(name, stored, reply)

    async def _note_step(self, name: bytes, stored: bytes, reply: int) -> None:
        self._note_progress(reply)
        self._entries[b"step", name] = {"value": stored}
        if reply == 2:
            await self._load()

    def _note_progress(self, reply: int) -> None:
        if not reply:
            raise self._end_as_stale()
        self._job._lease.row["failures"] = 0

    def _value_of_step(self, name: bytes) -> Any:
        stored = self._entries[b"step", name]["value"]
        if stored.startswith(_FAILED):
            raise _failure(name, shown(stored[len(_FAILED) :]))
        return decode_value(stored)

    async def _join(self, names: Sequence[bytes]) -> None:
        def is_open(name: bytes) -> bool:
            entry = self._entries.get((b"child", name))
            return (b"step", name) not in self._entries and (not entry or entry["state"] == b"open")

        names = list(filter(is_open, names))
        for at in range(0, len(names), _JOINED_MAX):
            await self._wait([b"CHILDREN", *names[at : at + _JOINED_MAX]])

    async def _wait(self, awaited: list[bytes]) -> list[Any]:
        self.may_have_waited = True
        rows = await self._send([b"QWAIT", *self._delivery(), *awaited])
        if rows is None:
            raise self._end(Outcome(Suspended(f"the job waits for {shown(awaited[1])!r}")))
        if rows == 0:
            raise self._end_as_stale()
        self.may_have_waited = False
        self._note(rows)
        return list(rows)

    async def _adopt_result_key(self, name: bytes, entry: Any) -> None:
        """A worker from before feature level 4 only sets a key, which expires."""
        with self._ending_on_errors():
            read = Request([b"GET", result_key(entry["topic"], entry["id"])], Resend.READ).in_database_0()
            stored = await self._crew.committer.write(self._job, lambda: read, is_step=True)
        if stored is None:
            why = "its worker has stored no result, or that has expired"
            raise JobGoneError(f"the child {shown(name)!r} is done, but {why}", why)
        await self._store(name, stored)

    async def _send(self, words: list[bytes]) -> Any:
        with self._ending_on_errors():
            return await self._crew.committer.write(self._job, lambda: _repeatable(words), is_step=True)

    @contextlib.contextmanager
    def _ending_on_errors(self, *, is_step: bool = False) -> Iterator[None]:
        """With `is_step`, it lets the refusal of a command pass, which is an error of the step."""
        try:
            yield
        except ConflictError as error:
            raise self._end(Outcome(error, Nack(keep=True))) from None
        except RefusedError as error:
            if lacks_room(error) or has_cause(error, "needs_level"):
                raise self._end(after_lack_of_room(self._job, error)) from None
            if has_cause(error, "too_large") or (not is_step and has_cause(error, "bad_syntax")):
                raise self._reject(str(error)) from None
            if is_step:
                raise
            if error.code == "CROSSSLOT":
                raise self._reject(f"a child needs the {{tag}} of its parent's topic: {error}") from None
            raise self._end(Outcome(error, Nack(backoff=True, reason=reason_of(error)))) from None
        except (UnavailableError, InDoubtError, ClosedError) as error:
            raise self._end(Outcome(error, Nack(keep=True))) from None

    def _delivery(self) -> list[bytes]:
        return [self._job.topic, receipt(self._job._lease.delivery)]

    def _reject(self, reason: str) -> BaseException:
        return self._end(after_rejection(self._job, Reject(reason)))

    def _end_as_stale(self) -> BaseException:
        # The NACK matters only if this handler has taken over a later delivery meanwhile.
        return self._end(Outcome(Suspended("this delivery has ended"), Nack(keep=True)))

    def _end(self, outcome: Outcome) -> BaseException:
        self.outcome = self.outcome or outcome
        return self.outcome.error or Suspended()


def _repeatable(words: list[bytes]) -> Request:
    """The name of an entry makes a repetition harmless, so this needs no session."""
    return Request(words, Resend.REPEAT, topic_name(words[1]))


def _failure(name: bytes, reason: str) -> StepFailedError:
    return StepFailedError(f"{shown(name)!r} has failed: {reason}", reason)
