"""The stored entries of one job, and the commands that read and add them.

An error of the cluster ends the delivery. Only the refusal of a command in the transaction of a
step does not, because that is an error of the step.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol

from ..._arguments import shown, word
from ..._errors import (
    ClosedError,
    ConflictError,
    Error,
    InDoubtError,
    RefusedError,
    UnavailableError,
    has_cause,
    lacks_room,
)
from ..._hooks import Hook, publish_with_hooks, with_identities
from ..._io.runtime import Runtime
from ..._jobs.format import IDENTITY_HEADER, child_identity, result_key
from ..._protocol.request import Request, Resend
from ..._tasks.task import Retention
from ..._transaction import Transaction, exec_replies, exec_request
from ..commits import Committer, repeatable
from ..errors import in_doubt, outcome_for, suspended
from ..job import Suspended, library_rejection
from ..lease import JobLease
from ..rules.outcome import Outcome
from .cache import Entries, EntryCache, KnownEntries
from .limits import exceeded_limit

# Replies to QSTEP. The first is also one to QWAIT and to PUB with PARENT.
_DELIVERY_ENDED, _STORED_BEFORE = 0, 2
# Fewer entries are read so quickly that they need no place in the worker's cache.
_CACHED_ENTRIES_MIN = 16
# So many spawns are under way together. More would delay the renewals of leases behind them.
_BATCH_SPAWNS_MAX, _BATCH_BYTES_MAX = 256, 1 << 20


class StoreHost(Protocol):
    """What the store needs from its delivery."""

    def decide(self, outcome: Outcome) -> BaseException: ...

    def reject(self, reason: str) -> BaseException: ...

    def overrule(self, outcome: Outcome) -> BaseException: ...

    def check_open(self) -> None: ...

    async def check_transaction(self) -> None: ...


class StepStore(Entries):
    def __init__(
        self, lease: JobLease, delivery: StoreHost, committer: Committer, cache: EntryCache, runtime: Runtime
    ) -> None:
        super().__init__()
        self.is_loaded = "steps" not in lease.row
        self.unanswered_wait: list[bytes] | None = None
        self._lease = lease
        self._delivery = delivery
        self._committer = committer
        self._cache = cache
        self._runtime = runtime
        self._spawned: set[bytes] = set()
        """The children that this delivery has published, or is publishing."""

    async def load(self) -> None:
        if self._lease.row.get("steps", 0) >= _CACHED_ENTRIES_MIN:
            await self._load_with_cache()
        else:
            self.add_rows(await self._list_entries())
        self.is_loaded = True

    async def _load_with_cache(self) -> None:
        id, cache, mutex = self._lease.job_key, self._cache, self._runtime.mutex
        with mutex:
            known = cache.take(id) or KnownEntries()
        reply = await self._list_entries(b"KNOWN", known.mark)
        known = known.after(reply)
        self.add_all(known)
        self.add_rows([row for row in reply["entries"] if row["state"] == b"open"])
        with mutex:
            cache.put(id, known)

    async def _list_entries(self, *options: bytes) -> Any:
        message = self._lease.message
        reply = await self._send([b"QSTEPS", message.topic, word(message.id), *options])
        if reply is None:
            raise self._delivery.decide(suspended(self._lease))
        return reply

    async def store(self, name: bytes, stored: bytes) -> None:
        reply = await self._send([b"QSTEP", *self._lease.delivery_words(), name, stored])
        await self._note_step(name, stored, reply)

    async def commit(
        self, name: bytes, stored: bytes, transaction: Transaction, hooks: Sequence[Hook]
    ) -> None:
        await self._delivery.check_transaction()
        commands = with_identities(transaction._commands, self._lease, name)
        commands.append([b"QSTEP", *self._lease.delivery_words(), name, stored])

        async def send(final: list[list[bytes]]) -> list[Any]:
            # QSTEP makes the transaction strict.
            return exec_replies(await self._write(lambda: exec_request(transaction, Resend.REPEAT, final)))

        checks = None
        try:
            if transaction._tasks:
                checks = await self._committer.set_up(transaction._tasks, commands)
            self._delivery.check_open()
            *_, reply = await publish_with_hooks(hooks, commands, send)
        except Error as error:
            is_own = isinstance(error, RefusedError) and error.command == len(commands)
            if is_own and has_cause(error, "step_stored", "delivery_ended"):
                reply = _STORED_BEFORE if has_cause(error, "step_stored") else _DELIVERY_ENDED
            elif outcome := self._outcome_of_any_command(error):
                raise self._delivery.decide(outcome) from None
            else:
                raise
        await self._note_step(name, stored, reply)
        if checks:
            await checks.finish()

    async def spawn(
        self, publications: dict[bytes, list[bytes]], tasks: Sequence[Retention], hooks: Sequence[Hook]
    ) -> list[int]:
        """Takes the PUB of each child by its name, and sends those that are not stored."""
        ids = {name: self.children[name].id for name in publications if name in self.children}
        parent, header = self._lease.identity(), IDENTITY_HEADER.encode()
        new = {
            name: words if header in words[3:] else [*words, b"HEADER", header, child_identity(parent, name)]
            for name, words in publications.items()
            if name not in ids
        }
        self._spawned.update(new)
        # The cluster's own check is enough for one child, and keeps a loop of spawns linear.
        if len(new) > 1 and (limit := exceeded_limit(self, self._spawned, new)):
            raise self._delivery.reject(f"no child is published: {limit}")
        try:
            checks = await self._committer.set_up(tasks, new.values())
        except Error as error:
            raise self._end_after(error) from None
        for batch in _batches(new):
            self._delivery.check_open()
            ids.update(zip(batch, await self._spawn_batch(batch, hooks), strict=True))
        await checks.finish()
        return [ids[name] for name in publications]

    async def _spawn_batch(self, batch: dict[bytes, list[bytes]], hooks: Sequence[Hook]) -> list[int]:
        async def send(commands: list[list[bytes]]) -> list[Any]:
            parent = [b"PARENT", *self._lease.delivery_words()]
            spawns = [[*words, *parent, name] for words, name in zip(commands, batch, strict=True)]
            return await self._committer.write_all(self._lease, spawns, self._delivery.check_open)

        try:
            ids = await publish_with_hooks(hooks, list(batch.values()), send)
        except Error as error:
            raise self._end_after(error) from None
        for id in ids:
            self._note_progress(id)
        return ids

    async def read_result_key(self, name: bytes) -> bytes | None:
        child = self.children[name]
        read = Request([b"GET", result_key(child.topic, child.id)], Resend.READ).in_database_0()
        stored: bytes | None = await self._send(read.words, lambda _: read)
        return stored

    async def wait(self, awaited: list[bytes]) -> None:
        """Raises `Suspended` unless the entries are closed."""
        with self._runtime.mutex:
            self._delivery.check_open()
            self.unanswered_wait, self._lease.may_be_waiting = awaited, True
        await self._send_wait(awaited)

    async def settle_wait(self) -> None:
        """Learns the reply to a QWAIT whose caller has left or still waits, by repeating it."""
        if awaited := self.unanswered_wait:
            with contextlib.suppress(Exception, Suspended):  # The decision has the outcome.
                await self._send_wait(awaited)

    async def _send_wait(self, awaited: list[bytes]) -> None:
        try:
            rows = await self._send([b"QWAIT", *self._lease.delivery_words(), *awaited])
        except Exception:
            self.unanswered_wait = None
            raise
        if isinstance(rows, list):
            self.add_rows(rows)
            self.unanswered_wait = None
            self._lease.may_be_waiting = False
            return
        waits = Outcome("waiting", Suspended(f"the job waits for {shown(awaited[1])!r}"))
        suspension = self._delivery.overrule(waits if rows is None else suspended(self._lease))
        self.unanswered_wait = None
        raise suspension

    async def _note_step(self, name: bytes, stored: bytes, reply: int) -> None:
        self._note_progress(reply)
        if reply == _STORED_BEFORE:
            await self.load()
        else:
            self.steps[name] = stored

    def _note_progress(self, reply: int) -> None:
        if reply == _DELIVERY_ENDED:
            raise self._delivery.decide(suspended(self._lease))
        self._lease.forget_failures()

    async def _send(self, words: list[bytes], request: Callable[[list[bytes]], Request] = repeatable) -> Any:
        try:
            return await self._write(lambda: request(words))
        except Error as error:
            raise self._end_after(error) from None

    def _write(self, new_request: Callable[[], Request]) -> Any:
        return self._committer.write(self._lease, new_request, self._delivery.check_open)

    def _end_after(self, error: Error) -> BaseException:
        is_far = isinstance(error, RefusedError) and error.code == "CROSSSLOT"
        if is_far or has_cause(error, "bad_syntax"):
            return self._delivery.reject(
                "a child needs the {tag} of its parent's topic: " * is_far + str(error)
            )
        if outcome := self._outcome_of_any_command(error):
            return self._delivery.decide(outcome)
        if not isinstance(error, RefusedError):
            return error  # A hook or `check_open` has raised it.
        return self._delivery.decide(outcome_for("failed", self._lease, error))

    def _outcome_of_any_command(self, error: Error) -> Outcome | None:
        if isinstance(error, ConflictError):
            return outcome_for("returned", self._lease, error)
        if isinstance(error, UnavailableError | InDoubtError | ClosedError):
            return in_doubt(self._lease, error)
        if lacks_room(error):
            return outcome_for("no_room", self._lease, error)
        if has_cause(error, "too_large"):
            return outcome_for("rejected", self._lease, library_rejection(str(error)))
        return self._committer.rejection_for_shards(self._lease, error)


def _batches(publications: dict[bytes, list[bytes]]) -> Iterator[dict[bytes, list[bytes]]]:
    batch: dict[bytes, list[bytes]] = {}
    size = 0
    for name, words in publications.items():
        batch[name] = words
        size += sum(map(len, words))
        if len(batch) == _BATCH_SPAWNS_MAX or size >= _BATCH_BYTES_MAX:
            yield batch
            batch, size = {}, 0
    if batch:
        yield batch
