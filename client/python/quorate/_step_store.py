"""The stored entries of one job, and the commands that read and add them.

An error of the cluster ends the delivery. Only the refusal of a command in the transaction of a
step does not, because that is an error of the step.
"""

import contextlib
from collections.abc import Callable
from typing import Any

from . import _outcomes as outcomes
from ._arguments import shown, word
from ._decision import Decision
from ._errors import (
    ClosedError,
    ConflictError,
    Error,
    InDoubtError,
    RefusedError,
    UnavailableError,
    has_cause,
    lacks_room,
)
from ._hooks import publish_with_hooks
from ._job_format import result_key
from ._job_lease import JobLease
from ._jobs import Reject, Suspended
from ._outcomes import Outcome
from ._protocol.request import Request, Resend
from ._protocol.routing import topic_name
from ._transaction import Transaction, exec_replies, exec_request
from ._worker_context import WorkerContext

# Replies to QSTEP. The first is also one to QWAIT and to PUB with PARENT.
_DELIVERY_ENDED, _STORED_BEFORE = 0, 2


class StepStore:
    def __init__(self, lease: JobLease, decision: Decision, worker: WorkerContext) -> None:
        self.is_loaded = worker.has_level_4 and not lease.has_detail("steps")
        self.steps: dict[bytes, bytes] = {}
        """The stored values, by name."""
        self.signals: dict[bytes, Any] = {}
        """Maps of QSTEPS, by name. Sleeps are among them."""
        self.children: dict[bytes, Any] = {}
        self._lease = lease
        self._decision = decision
        self._worker = worker
        self._unanswered_wait: list[bytes] | None = None

    async def load(self) -> None:
        message = self._lease.message
        rows = await self._send([b"QSTEPS", message.topic, word(message.id)])
        if rows is None:
            raise self._decision.decide(outcomes.stale())
        self._note_rows(rows)
        self.is_loaded = self._worker.has_level_4 = True

    async def store(self, name: bytes, stored: bytes) -> None:
        reply = await self._send([b"QSTEP", *self._lease.delivery_words(), name, stored])
        await self._note_step(name, stored, reply)

    async def commit(self, name: bytes, stored: bytes, transaction: Transaction) -> None:
        commands = [*transaction._commands, [b"QSTEP", *self._lease.delivery_words(), name, stored]]

        async def send(final: list[list[bytes]]) -> list[Any]:
            reply = await self._write(lambda: exec_request(transaction, Resend.REPEAT, final, strict=True))
            return exec_replies(reply, strict=True)

        try:
            reply = (await publish_with_hooks(self._worker.core.hooks, commands, send))[-1]
        except Error as error:
            is_own = isinstance(error, RefusedError) and error.command == len(commands)
            if is_own and has_cause(error, "step_stored", "delivery_ended"):
                reply = _STORED_BEFORE if has_cause(error, "step_stored") else _DELIVERY_ENDED
            elif outcome := self._outcome_of_any_command(error):
                raise self._decision.decide(outcome) from None
            else:
                raise
        await self._note_step(name, stored, reply)

    async def spawn(self, name: bytes, publication: list[bytes]) -> int:
        async def send(commands: list[list[bytes]]) -> list[Any]:
            words = [*commands[0], b"PARENT", *self._lease.delivery_words(), name]
            return [await self._write(lambda: _repeatable(words))]

        try:
            (id,) = await publish_with_hooks(self._worker.core.hooks, [publication], send)
        except Error as error:
            raise self._end_after(error) from None
        self._note_progress(id)
        return int(id)

    async def read_result_key(self, name: bytes) -> bytes | None:
        child = self.children[name]
        read = Request([b"GET", result_key(child["topic"], child["id"])], Resend.READ).in_database_0()
        try:
            stored: bytes | None = await self._write(lambda: read)
        except Error as error:
            raise self._end_after(error) from None
        return stored

    async def wait(self, awaited: list[bytes]) -> None:
        """Raises `Suspended` unless the entries are closed."""
        with self._worker.runtime.mutex:
            self._decision.check_open()
            self._unanswered_wait, self._lease.may_take_next_delivery = awaited, False
        await self._send_wait(awaited)

    @property
    def has_unanswered_wait(self) -> bool:
        return self._unanswered_wait is not None

    async def settle_wait(self) -> None:
        """Learns the reply to a QWAIT whose caller has left or still waits, by repeating it."""
        if awaited := self._unanswered_wait:
            with contextlib.suppress(Exception, Suspended):  # The decision has the outcome.
                await self._send_wait(awaited)

    async def _send_wait(self, awaited: list[bytes]) -> None:
        try:
            rows = await self._send([b"QWAIT", *self._lease.delivery_words(), *awaited])
        except Exception:
            self._unanswered_wait = None
            raise
        if isinstance(rows, list):
            self._note_rows(rows)
            self._unanswered_wait = None
            self._lease.may_take_next_delivery = self._decision.outcome is None
            return
        waits = Outcome(Suspended(f"the job waits for {shown(awaited[1])!r}"))
        suspension = self._decision.decide_wait(waits if rows is None else outcomes.stale())
        self._unanswered_wait = None
        raise suspension

    def _note_rows(self, rows: list[Any]) -> None:
        for row in rows:
            if row["kind"] == b"step":
                self.steps[row["name"]] = row["value"]
            elif row["kind"] == b"child":
                self.children[row["name"]] = row
            else:
                self.signals[row["name"]] = row

    async def _note_step(self, name: bytes, stored: bytes, reply: int) -> None:
        self._note_progress(reply)
        if reply == _STORED_BEFORE:
            await self.load()
        else:
            self.steps[name] = stored

    def _note_progress(self, reply: int) -> None:
        if reply == _DELIVERY_ENDED:
            raise self._decision.decide(outcomes.stale())
        self._lease.forget_failures()

    async def _send(self, words: list[bytes]) -> Any:
        try:
            return await self._write(lambda: _repeatable(words))
        except Error as error:
            raise self._end_after(error) from None

    def _write(self, new_request: Callable[[], Request]) -> Any:
        return self._worker.committer.write(self._lease, new_request, self._decision)

    def _end_after(self, error: Error) -> BaseException:
        if outcome := self._outcome_of_any_command(error):
            return self._decision.decide(outcome)
        if not isinstance(error, RefusedError):
            return error  # It comes from a hook, or from the decision.
        if error.code == "CROSSSLOT":
            advice = f"a child needs the {{tag}} of its parent's topic: {error}"
            return self._decision.decide(outcomes.rejected(self._lease, Reject(advice)))
        if has_cause(error, "bad_syntax"):
            return self._decision.decide(outcomes.rejected(self._lease, Reject(str(error))))
        return self._decision.decide(outcomes.failed(self._lease, error))

    def _outcome_of_any_command(self, error: Error) -> Outcome | None:
        if isinstance(error, ConflictError):
            return outcomes.returned(error)
        if isinstance(error, UnavailableError | InDoubtError | ClosedError):
            return outcomes.in_doubt(error)
        if lacks_room(error) or has_cause(error, "needs_level"):
            return outcomes.without_room(self._lease, error)
        if has_cause(error, "too_large"):
            return outcomes.rejected(self._lease, Reject(str(error)))
        return None


def _repeatable(words: list[bytes]) -> Request:
    """The name of an entry makes a repetition harmless, so this needs no session."""
    return Request(words, Resend.REPEAT, topic_name(words[1]))
