"""Collects commands that take effect together. It does no I/O."""

import contextlib
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, AnyStr, TypedDict, Unpack

from ._arguments import (
    OMITTED,
    Duration,
    Fence,
    Name,
    Omitted,
    Value,
    date_option,
    header_options,
    job_flags,
    millis,
    option,
    pair_words,
    set_words,
    time_option,
    word,
)
from ._errors import ConflictError, UsageError
from ._jobs.format import encode_value, job_id, to_json
from ._messages import Message, ack_words
from ._protocol.request import Request, Resend
from ._protocol.routing import name_in
from ._tasks.task import Body, Inbox, JobOptions, Retention, Task, check_task
from ._values import Change, Use, ValuePolicy, find_change

HANDLER_HAS_ENDED = "the handler of this job has ended; let it wait for its tasks and threads"


class SpawnOptions(TypedDict, total=False):
    json: bool
    headers: Mapping[str, Value] | None
    tenant: Value | None
    priority: int | None
    delay: Duration | None
    at: datetime | None
    ttl: Duration | None


class PublishOptions(SpawnOptions, total=False):
    name: Value | None
    id: Value | None
    unique: Value | None
    key: Value | None


class Transaction:
    """Commands that take effect at one moment. Pass it to `commit` of a client.

    If one of them fails, none takes effect.

    Each method returns the transaction, so calls can be chained. In a cluster with several shards,
    all names need the same `{tag}`.
    """

    _is_sealed = False
    _tasks: frozenset[Retention] = frozenset()
    """Their topics must be set up before the commit."""
    _values: ValuePolicy | None = None
    _changes: tuple[tuple[Use, Change], ...] = ()
    """Without `_values`: what JSON changes in its values, for the client that commits it."""

    def __init__(self) -> None:
        self._watched: list[bytes] = []
        self._commands: list[list[bytes]] = []

    def __len__(self) -> int:
        """Returns the number of commands."""
        return len(self._commands)

    def watch(self, key: Name, version: int) -> Transaction:
        """Commits only if the key has the version from `get_versioned` or `get_hash_versioned`.

        This is no command, so it has no reply.
        """
        self._check_open()
        self._watched += (word(key), word(version))
        return self

    def fence(self, lock: Fence) -> Transaction:
        """Commits only while the lock is held."""
        return self.call("FENCE", lock.name, lock.token)

    def set(
        self,
        key: Name,
        value: Value,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        if_absent: bool = False,
        if_version: int | Omitted = OMITTED,
        if_value: Value | Omitted | None = OMITTED,
    ) -> Transaction:
        """Writes a key, as the client's `set` does.

        If its condition does not hold, its reply is None, and the other commands take effect. To
        make all of them depend on a key, use `watch`.
        """
        return self.call("SET", *set_words(key, value, ttl, keep_ttl, if_absent, if_version, if_value)[1:])

    def expire(self, key: Name, ttl: Duration) -> Transaction:
        """Lets a key expire after `ttl`."""
        return self.call("PEXPIRE", key, millis("ttl", ttl))

    def delete(self, key: Name, *keys: Name) -> Transaction:
        """Deletes keys."""
        return self.call("DEL", key, *keys)

    def increment(self, key: Name, by: int = 1) -> Transaction:
        """Adds to the number in a key. The command fails if that is no integer."""
        return self.call("INCRBY", key, by)

    def set_fields(self, key: Name, fields: Mapping[AnyStr, Value]) -> Transaction:
        """Writes fields of a hash. Without fields, it adds no command.

        After `delete` of the key, this replaces the hash.
        """
        words = pair_words("fields", fields)
        return self.call("HSET", key, *words) if words else self

    def delete_fields(self, key: Name, *fields: Name) -> Transaction:
        """Deletes fields of a hash. Without fields, it adds no command."""
        return self.call("HDEL", key, *fields) if fields else self

    def increment_field(self, key: Name, field: Name, by: int = 1) -> Transaction:
        """Adds to the number in a field. The command fails if that is no integer."""
        return self.call("HINCRBY", key, field, by)

    def publish(
        self,
        topic: Name,
        body: Any,
        *,
        json: bool = False,
        headers: Mapping[str, Value] | None = None,
        name: Value | None = None,
        id: Value | None = None,
        unique: Value | None = None,
        key: Value | None = None,
        tenant: Value | None = None,
        priority: int | None = None,
        delay: Duration | None = None,
        at: datetime | None = None,
        ttl: Duration | None = None,
    ) -> Transaction:
        """Publishes a message, with the options of the client's `publish`."""
        options = option(b"NAME", name) + option(b"ID", id) + option(b"UNIQUE", unique)
        options += option(b"KEY", key) + option(b"TENANT", tenant)
        options += option(b"PRIORITY", priority) + time_option(b"DELAY", "delay", delay)
        options += date_option(b"AT", at) + time_option(b"TTL", "ttl", ttl)
        if headers:
            options += header_options(headers)
        stored = to_json(body) if json else body
        if json:
            self._check_value("body", body)
        return self.call("PUB", topic, stored, *options)

    def submit(self, task: Task[Body, Any, Any], body: Body, **options: Unpack[JobOptions]) -> Transaction:
        """Submits a job of a task. The reply is the job's id."""
        check_task(task)
        self.publish(
            task.topic,
            task._body.encode("the body", body),
            **task._options(options, JobOptions.__optional_keys__),
        )
        self._tasks |= {task._retention}
        return self

    def send(
        self, task: Task[Any, Any, Inbox], job_id: int | str, message: Inbox, *, id: str | None = None
    ) -> Transaction:
        """Appends a message to the inbox of a job.

        The reply is 1, 0 if the job has had a message with this `id`, or None if the job is gone.
        """
        check_task(task)
        self._check_open()
        self._commands.append(task._send_words(job_id, task._stored_message(message), id))
        self._tasks |= {task._retention}
        return self

    def remove_jobs(
        self,
        topic: Name,
        *ids: int | str,
        forget_id: bool = False,
        children: bool = False,
        dead_children: bool = False,
    ) -> Transaction:
        """Removes jobs, as the client's `remove_jobs` does. Without ids, it adds no command."""
        flags = job_flags(children=children, forget_id=forget_id, dead_children=dead_children)
        return self.call("QREMOVE", topic, *map(job_id, ids), *flags) if ids else self

    def retry_jobs(self, topic: Name, *ids: int | str, children: bool = False) -> Transaction:
        """Retries jobs, as the client's `retry_jobs` does. Without ids, it adds no command."""
        return self.call("QRETRY", topic, *map(job_id, ids), *job_flags(children=children)) if ids else self

    def signal(self, topic: Name, id: int | str, name: Name, value: object = None) -> Transaction:
        """Signals a job. The reply is 1, 0 if it is too late, or None if the job is gone."""
        stored = encode_value(value)
        self._check_value("signal", value)
        return self.call("QSIGNAL", topic, job_id(id), name, stored)

    def ack(self, message: Message) -> Transaction:
        """Acknowledges a message, and commits only if this delivery is still current."""
        self._check_open()
        self._commands.append(ack_words([message]))
        return self

    def call(self, command: str, *arguments: Value) -> Transaction:
        """Adds any command that a transaction may contain."""
        self._check_open()
        self._commands.append([word(command), *map(word, arguments)])
        return self

    @contextlib.contextmanager
    def _set_aside(self) -> Iterator[None]:
        """The transaction is empty during the block, and afterwards as it was before."""
        before, (self._watched, self._commands) = (self._watched, self._commands), ([], [])
        tasks, self._tasks = self._tasks, frozenset()
        try:
            yield
        finally:
            self._watched, self._commands = before
            self._tasks = tasks

    def _check_value(self, use: Use, value: object) -> None:
        if self._values:
            self._values.check(use, value)
        elif change := find_change(value):
            self._changes += ((use, change),)

    def _check_open(self) -> None:
        if self._is_sealed:
            raise UsageError(HANDLER_HAS_ENDED)


def transaction_with(values: ValuePolicy | None) -> Transaction:
    """Returns a transaction that judges each value when it is added."""
    transaction = Transaction()
    transaction._values = values
    return transaction


def check_for_commit(transaction: Transaction, values: ValuePolicy) -> None:
    """Only the transaction of a job reaches an application with a policy of its own."""
    if transaction._values:
        raise UsageError("the worker commits job.transaction when the handler returns; remove this commit")
    for use, change in transaction._changes:
        values.apply(use, change)


def is_empty(transaction: Transaction) -> bool:
    return not transaction._commands and not transaction._watched


def only_command(transaction: Transaction) -> list[bytes]:
    (words,) = transaction._commands
    return words


def switch_to_database_0(transaction: Transaction, database: int) -> list[list[bytes]]:
    """Returns SELECT 0 only if the next command needs it."""
    is_needed = database or any(words[0].upper() == b"SELECT" for words in transaction._commands)
    return [[b"SELECT", b"0"]] if is_needed else []


def exec_request(
    transaction: Transaction,
    resend: Resend,
    commands: list[list[bytes]] | None = None,
    *,
    strict: bool = False,
) -> Request:
    """`commands` replace those of the transaction."""
    watched, commands = transaction._watched, commands or transaction._commands
    words = [b"EXEC", b"%d" % (len(watched) // 2), *watched]
    for command in commands:
        words += (b"%d" % len(command), *command)
    if strict:
        # STRICT comes last, so that the commands keep their numbers in an error.
        words += (b"1", b"STRICT")
    return Request(words, resend, watched[0] if watched else next(filter(None, map(name_in, commands)), b""))


def exec_replies(reply: list[Any] | None, *, strict: bool = False) -> list[Any]:
    if reply is None:
        raise ConflictError("nothing was done: a watched key has changed", "CONFLICT")
    return reply[:-1] if strict else reply
