"""Finds the mistakes of a handler that would commit a wrong result. Each makes a dead letter."""

from collections.abc import Awaitable, Callable, Iterable
from contextvars import ContextVar
from typing import NamedTuple, Protocol

from .._arguments import shown
from .._hooks import option_in
from .._io.transport import Transport
from .._leases import LockLease
from .._protocol.request import Request, Resend
from .._transaction import Transaction
from .lease import JobLease

_EARLY_RELEASE = (
    "the lock %r is released before job.transaction commits, so it does not protect that; "
    "use job.lock instead of the client's lock"
)
_OWN_NAME = (
    "the job publishes a job with its own name %r, which would be dropped as a duplicate. Give each "
    "successor a unique name, for example with a sequence number"
)
_READS = frozenset(b"GET GETV MGET EXISTS HGET HGETV HGETALL HMGET HEXISTS".split())


class _Hold(NamedTuple):
    """A lock that the handler has taken through a client."""

    name: bytes
    commands: list[list[bytes]]
    """Those of the job or the step in which it was taken."""
    earlier_commands: int
    read_keys: set[bytes]


class Mistakes:
    def __init__(
        self, lease: JobLease, transaction: Transaction, reject: Callable[[str], BaseException]
    ) -> None:
        self._lease = lease
        self._transaction = transaction
        self._reject = reject
        self._holds: dict[object, _Hold] = {}
        self._released_early: list[_Hold] = []
        self._stale_keys: dict[bytes, bytes] = {}
        """For each key that was last read under a lock that is released: the name of that lock."""

    def note_lock(self, lock: object, name: bytes) -> None:
        commands = self._transaction._commands
        self._holds[lock] = _Hold(name, commands, len(commands), set())

    def note_request(self, words: list[bytes]) -> None:
        if (self._holds or self._stale_keys) and (command := words[0].upper()) in _READS:
            outermost = next(iter(self._holds.values()), None)
            for key in words[1:] if command in (b"MGET", b"EXISTS") else words[1:2]:
                self._stale_keys.pop(key, None)
                if outermost:
                    outermost.read_keys.add(key)

    def note_release(self, lock: object) -> None:
        """Raises nothing, because the handler may be on its way to another outcome."""
        if hold := self._holds.pop(lock, None):
            self._stale_keys.update(dict.fromkeys(hold.read_keys, hold.name))
            if any(words[0] != b"FENCE" for words in hold.commands[hold.earlier_commands :]):
                self._released_early.append(hold)

    def check_locks(self) -> None:
        """Precedes the commit of the job or a step."""
        commands, watched = self._transaction._commands, self._transaction._watched[::2]
        for hold in self._released_early:
            if hold.commands is commands:
                raise self._reject(_EARLY_RELEASE % shown(hold.name))
        for key in (key for words in commands if words[0] != b"FENCE" for key in words[1:2]):
            if key in self._stale_keys and key not in watched:
                raise self._reject(_EARLY_RELEASE % shown(self._stale_keys[key]))

    async def check_names(self, commands: list[list[bytes]], transport: Transport, timeout: float) -> None:
        """Finds a successor that is a duplicate of the job. `transport` will send the commands."""
        row = self._lease.row
        # A dead letter holds its name in the topic in which it has died.
        topic = row.get("topic") or self._lease.message.topic
        commands = [words for words in commands if words[1:2] == [topic]]
        if not commands or not transport.has_same_nodes(self._lease.keeper.transport):
            return
        names, ids = ({option_in(words, option) for words in commands} for option in (b"NAME", b"ID"))
        own = row.get("name")
        # A delivery does not show the ID of its job.
        if not own and (finds := [Request([b"QFIND", topic, id], Resend.READ) for id in ids if id]):
            await transport.send_all(finds, timeout)
            own = next((find.words[2] for find in finds if find.reply == row["first_id"]), None)
        if own and own in names | ids:
            raise self._reject(_OWN_NAME % shown(own))


def fault_of_returned(value: object, own: Transaction) -> str | None:
    """Finds a value that the handler has meant to take effect."""
    if isinstance(value, BaseException):
        return f"the handler has returned {value!r}; raise it instead"
    if isinstance(value, Transaction) and value is not own:
        return "the handler has returned a transaction, which nothing would commit; use job.transaction"
    return None


class CurrentJob(Protocol):
    @property
    def mistakes(self) -> Mistakes: ...

    @property
    def has_handler_ended(self) -> bool: ...

    def note_request(self, words: list[bytes]) -> None: ...

    def locks_around_caller(self) -> list[LockLease]: ...

    async def lend_during(self, result: Awaitable[bytes]) -> bytes: ...


current_job: ContextVar[CurrentJob | None] = ContextVar("job", default=None)


def note_reads(keys: Iterable[bytes]) -> None:
    if job := current_job.get():
        job.note_request([b"MGET", *keys])
