"""The calls of a client. The blocking `Client` wraps the same code."""

import contextlib
import copy
import functools
import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from typing import Any, AnyStr, Literal, Unpack

from ._app.workers import AsyncWorker
from ._arguments import (
    OMITTED,
    Duration,
    Fence,
    Name,
    Omitted,
    Value,
    count_and_time_option,
    date_option,
    fence_option,
    job_flags,
    lifetime_option,
    limit_option,
    list_words,
    millis,
    option,
    pair_words,
    positive_seconds,
    rate_option,
    seconds,
    set_words,
    tenant_option,
    time_option,
    word,
)
from ._computed_keys import Fill, invalidation
from ._core import Core
from ._errors import (
    Error,
    InDoubtError,
    RefusedError,
    UsageError,
    lacks_room,
)
from ._hooks import Hook, option_in, publish_with_hooks, published_id
from ._io.event_loop import LoopRuntime
from ._io.runtime import Runtime
from ._jobs.format import RESULT_HEADER, check_topic, job_id, lifetime_header
from ._jobs.handle import AsyncJobHandle
from ._jobs.history import EventOutcome, JobEvent, job_event, newest_event, rows
from ._jobs.info import JobInfo, StoredState, job_info
from ._locks import AsyncLock
from ._messages import ACK_IDS_MAX, Message, Published, Source, ack_words, extend_words, nack_words
from ._observers import (
    WAIT_MAX,
    Member,
    Versioned,
    VersionedHash,
    changes,
    followed_key,
    hash_state,
    key_state,
    leader_state,
    members_state,
)
from ._prefixes import PrefixView, prefix_words, views
from ._protocol import routing
from ._protocol.ports import clock
from ._protocol.request import Request, Resend
from ._rate_limits import RateLimitResult, rate_limit_of, rate_limit_request
from ._schedules import Plan, Schedule, list_schedules
from ._tasks.client import AsyncTaskClient
from ._tasks.job import AsyncTaskJob
from ._tasks.task import Body, Inbox, Result, Task
from ._tenants import TenantInfo, tenant_info
from ._transaction import (
    PublishOptions,
    Transaction,
    check_for_commit,
    exec_replies,
    exec_request,
    is_empty,
    only_command,
    transaction_with,
)
from ._worker.job import Job
from ._worker.mistakes import current_job, note_reads
from ._worker.settings import GRACE, Binding, Handler


class AsyncClient:
    """A client for asyncio. All tasks of one event loop can share it. Use it with `async with`.

    It takes the arguments of `quorate.connect`, but connects only at its first call. A cancelled
    write may still take effect.

    When its event loop is over, the client connects again in the next one, also after `close`. So a
    module can create it, although each test has a new loop.
    """

    _runtime: type[Runtime] = LoopRuntime

    def __init__(
        self,
        url: str | None = None,
        *,
        ca_file: str | os.PathLike[str] | None = None,
        timeout: Duration = 30,
        database: int | None = None,
        strict: bool | None = None,
        exact_values: bool = True,
    ) -> None:
        self._timeout = positive_seconds("timeout", timeout)
        self._core = Core(url, ca_file, database, self._runtime, strict, exact_values)

    def __repr__(self) -> str:
        return f"<client of {self._core!r}>"

    async def __aenter__(self) -> AsyncClient:
        try:
            await self.connect()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def connect(self) -> None:
        """Connects and logs in now. Unlike other calls, it fails when each node was tried once."""
        request = Request([b"PING"], Resend.READ)
        request.is_probe = True
        await self._send(request)

    async def close(self) -> None:
        """Releases the locks that are still held, and ends the connection and all waiting calls.

        Stop workers first: a job whose worker loses its connection counts as failed.
        """
        await self._core.close()

    def with_timeout(self, timeout: Duration) -> AsyncClient:
        """Returns a client with another time limit. It shares the connection, also for `close`."""
        view = copy.copy(self)
        view._timeout = positive_seconds("timeout", timeout)
        return view

    def add_hook(self, hook: Hook) -> None:
        """Runs a hook around each later publication and job. The first hook is the outermost."""
        if not isinstance(hook, Hook):
            raise TypeError(f"expected an instance of a subclass of quorate.Hook, not {hook!r}")
        self._core.hooks += (hook,)

    async def call(self, command: str, *arguments: Value) -> Any:
        """Sends any command of the manual, and sends it again only if that is safe.

        The reply is None, an int, bytes, a status such as `"OK"`, a list, or a dict with str keys.
        TYPE gives `"string"`, `"none"` or, as bytes, `b"hash"`.
        The client does not renew or return the locks and messages that are taken in this way.
        """
        return await self._call([word(command), *map(word, arguments)])

    async def commit(self, transaction: Transaction) -> list[Any]:
        """Executes a transaction, and returns the reply to each command, as `call` does.

        Nothing is done after `ConflictError`, `FencedError` or another `RefusedError`. That is also
        raised if a command fails on the value of its key, such as `increment` of a text.
        """
        check_for_commit(transaction, self._core.values)
        if not transaction._tasks:
            return await self._commit(transaction, strict=not self._core.allows_partial_commits)
        checks = await self._core.setups.before_write(
            transaction._tasks, transaction._commands, self._timeout
        )
        replies = await self._commit(transaction, strict=True)
        await checks.finish()
        return replies

    async def _commit(self, transaction: Transaction, *, strict: bool) -> list[Any]:
        if is_empty(transaction):
            return []

        async def send(commands: list[list[bytes]]) -> list[Any]:
            request = exec_request(transaction, Resend.SESSION, commands, strict=strict)
            return exec_replies(await self._send(request), strict=strict)

        await self._check_names(transaction._commands)
        return await publish_with_hooks(self._core.hooks, transaction._commands, send)

    # Keys

    async def get(self, key: Name) -> bytes | None:
        """Returns the value of a key, or None if it does not exist."""
        value: bytes | None = await self._send(Request([b"GET", word(key)], Resend.READ))
        return value

    async def get_many(self, keys: Iterable[Name]) -> list[bytes | None]:
        """Returns the values of keys, in their order. The read is atomic within each shard."""
        names = list_words("keys", keys)
        return list(await self._call([b"MGET", *names])) if names else []

    async def get_versioned(self, key: Name) -> Versioned:
        """Returns the value and the version of a key, for `if_version` and `Transaction.watch`."""
        return key_state(await self.call("GETV", key))[0]

    async def get_or_compute(
        self,
        key: Name,
        compute: Callable[[], Awaitable[Value]],
        *,
        ttl: Duration | None = None,
        wait: Duration = 10,
    ) -> bytes:
        """Returns the value of a key. If it is missing, one caller in the cluster computes it.

        The others wait for this value. If it has not come after `wait`, the next one computes too.
        The first result is stored, and expires after `ttl`. A computation stores nothing if the key
        was written or deleted meanwhile, if the cluster is full, or if its caller has reached the
        time limit before its turn. It still returns its value.

        If `compute` raises an error, the next caller computes. If that fails too, all that wait get
        `RefusedError` with the cause `"fill_failed"`.
        """
        fill = Fill(self._core.transport, self._timeout, word(key), ttl, wait)
        note_reads([word(key)])
        return await fill.get_or_compute(compute)

    async def invalidate(self, key: Name) -> None:
        """Like `delete`, and also stops a `get_or_compute` of release 0.8.0 from storing its value.

        It leaves a small key for a day.
        """
        await self._commit(invalidation(word(key)), strict=False)

    async def set(
        self,
        key: Name,
        value: Value,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        if_absent: bool = False,
        if_version: int | Omitted = OMITTED,
        if_value: Value | Omitted | None = OMITTED,
        fence: Fence | None = None,
    ) -> bool:
        """Writes a key, which expires after `ttl`. Returns False if its condition does not hold.

        `if_version` and `if_value` compare and set. `if_value=None` asks for a missing key. With
        `fence`, the write raises `FencedError` unless this lock is still held.
        """
        words = set_words(key, value, ttl, keep_ttl, if_absent, if_version, if_value) + fence_option(fence)
        return await self._send(Request(words, Resend.SESSION, words[1])) is not None

    async def set_many(self, values: Mapping[AnyStr, Value]) -> None:
        """Writes keys, atomically within each shard."""
        words: list[bytes] = pair_words("values", values)
        if words:
            await self._call([b"MSET", *words])

    async def delete(self, *keys: Name) -> int:
        """Deletes keys, atomically within each shard. Returns how many of them existed."""
        return int(await self.call("DEL", *keys)) if keys else 0

    async def exists(self, key: Name) -> bool:
        """Returns whether a key exists."""
        return bool(await self.call("EXISTS", key))

    async def increment(self, key: Name, by: int = 1) -> int:
        """Adds to the number in a key, and returns the sum. A missing key counts as 0."""
        return int(await self.call("INCRBY", key, by))

    async def expire(self, key: Name, ttl: Duration) -> bool:
        """Lets a key expire after `ttl`. Returns False if it does not exist."""
        return bool(await self.call("PEXPIRE", key, millis("ttl", ttl)))

    async def ttl(self, key: Name) -> float | None:
        """Returns the seconds until a key expires: `math.inf` for never, None if it is missing."""
        rest_ms: int = await self.call("PTTL", key)
        return None if rest_ms == -2 else math.inf if rest_ms == -1 else rest_ms / 1000

    async def scan(self, pattern: Name = "*") -> AsyncIterator[bytes]:
        """Yields the keys that match a glob pattern and exist during the whole scan."""
        cursor = 0
        while True:
            cursor, keys = await self.call("SCAN", cursor, "MATCH", pattern, "COUNT", 1000)
            for key in keys:
                yield key
            if int(cursor) == 0:
                return

    def follow(self, key: Name, *, wait: Duration = math.inf) -> AsyncIterator[Versioned]:
        """Yields the state of a key now and after each change, until none has come for `wait`.

        It always gets to the latest state, and may skip states between. It outlasts an outage.
        """
        return changes(self._send, [b"GETV", followed_key(key)], key_state, seconds("wait", wait))

    async def get_prefix(self, prefix: Name) -> dict[str, bytes]:
        """Returns the keys whose names begin with `prefix`, sorted by name. It lists no hashes.

        The read is atomic within each shard. Above 65,536 keys or 16 MiB, it raises
        `TooLargeError`. Bytes of a name that are not UTF-8 become surrogates, as in `os.listdir`.
        """
        values: dict[str, bytes] = (await self._send(Request(prefix_words(prefix), Resend.READ)))["values"]
        note_reads(name.encode(errors="surrogateescape") for name in values)
        return values

    def follow_prefix(self, prefix: Name, *, wait: Duration = math.inf) -> AsyncIterator[PrefixView]:
        """Yields the keys of `get_prefix` now and after each change, in the way of `follow`."""
        return views(self._send, prefix_words(prefix), seconds("wait", wait))

    async def rate_limit(
        self, key: Name, limit: int, *, per: Duration, cost: int = 1, burst: int | None = None
    ) -> RateLimitResult:
        """Counts a call, unless that exceeds `limit` calls in the time `per`. It does not wait.

        An idle key allows `burst` calls at once, by default `limit`. Its allowance then returns
        evenly. This call counts as `cost` calls. The result is false if it is refused.
        """
        return rate_limit_of(await self._send(rate_limit_request(key, limit, per, cost, burst)))

    # Hashes

    async def get_field(self, key: Name, field: Name) -> bytes | None:
        """Returns one field of a hash, or None if the field or the key does not exist."""
        value: bytes | None = await self._send(Request([b"HGET", word(key), word(field)], Resend.READ))
        return value

    async def get_hash(self, key: Name) -> dict[str, bytes]:
        """Returns all fields of a hash, the oldest first. A missing key has none."""
        fields: dict[str, bytes] = await self.call("HGETALL", key)
        return fields

    async def get_hash_versioned(self, key: Name) -> VersionedHash:
        """Returns the fields and the version of a hash, for `Transaction.watch`."""
        return hash_state(await self.call("HGETV", key))[0]

    async def set_fields(self, key: Name, fields: Mapping[AnyStr, Value]) -> int:
        """Writes fields of a hash atomically, and keeps its others. Returns how many are new.

        A hash has at most 8 MiB, and one call writes at most 16,384 fields.
        """
        words: list[bytes] = pair_words("fields", fields)
        return int(await self._call([b"HSET", word(key), *words])) if words else 0

    async def delete_fields(self, key: Name, *fields: Name) -> int:
        """Deletes fields of a hash, and the key with the last one. Returns how many existed."""
        return int(await self.call("HDEL", key, *fields)) if fields else 0

    async def increment_field(self, key: Name, field: Name, by: int = 1) -> int:
        """Adds to the number in a field, and returns the sum. A missing field counts as 0."""
        return int(await self.call("HINCRBY", key, field, by))

    def follow_hash(self, key: Name, *, wait: Duration = math.inf) -> AsyncIterator[VersionedHash]:
        """Yields a whole hash now and after each change, in the way of `follow`.

        No state has only a part of a write or of a transaction.
        """
        return changes(self._send, [b"HGETV", followed_key(key)], hash_state, seconds("wait", wait))

    # Locks, elections and membership

    def lock(
        self,
        name: Name,
        *,
        wait: Duration = 30,
        ttl: Duration = 30,
        shared: bool = False,
        slots: int | None = None,
        owner: str | None = None,
    ) -> AsyncLock:
        """Returns a lock that is not acquired yet. Its `with` block acquires and releases it.

        Entering the block raises `LockTimeoutError` after `wait`, which may be 0 or `math.inf`.
        Leaving it raises `LockLostError` if the lock was lost. If this process dies, others get the
        lock after at most `ttl`.

        The lock is exclusive, or `shared` with other shared holders, or a semaphore with `slots`.
        If nested `with` blocks would wait for each other in a cycle, one raises `DeadlockError`.

        Each acquisition has a random owner. Locks from `acquire` take part in the search for cycles
        if they have the same `owner`. An owner that holds the lock in this client gets
        `UsageError`. In different clients, equal owners do not exclude each other.
        """
        return AsyncLock(
            self._core, self._timeout, name, ttl=ttl, wait=wait, shared=shared, slots=slots, owner=owner
        )

    def campaign(
        self, name: Name, address: str, *, wait: Duration = math.inf, ttl: Duration = 10
    ) -> AsyncLock:
        """Returns the lock of an election, as `lock` does. Its holder is the leader.

        Observers see `address`, which may be any text. Candidates take over in their order.
        """
        return AsyncLock(self._core, self._timeout, name, ttl=ttl, wait=wait, address=word(address))

    async def leader(self, name: Name) -> Member | None:
        """Returns the leader of an election, or None."""
        return leader_state(await self.call("LOCKINFO", name))[0]

    def follow_leader(self, name: Name, *, wait: Duration = math.inf) -> AsyncIterator[Member | None]:
        """Yields the leader of an election now and after each change, in the way of `follow`."""
        return changes(self._send, [b"LOCKINFO", word(name)], leader_state, seconds("wait", wait))

    def join(self, name: Name, address: str, *, ttl: Duration = 10) -> AsyncLock:
        """Returns a shared lock, as `lock` does. Its holders are the members of a service.

        Observers see `address`, which may be any text. If the lock is lost, the client restores
        the membership until it is released; `lost` stays true, but the release raises no error.
        """
        return AsyncLock(self._core, self._timeout, name, ttl=ttl, wait=0, shared=True, address=word(address))

    async def members(self, name: Name) -> list[Member]:
        """Returns the members of a service, the oldest first: at most 1,000, each address once."""
        return members_state(await self.call("LOCKINFO", name))[0]

    def follow_members(self, name: Name, *, wait: Duration = math.inf) -> AsyncIterator[list[Member]]:
        """Yields the members of a service now and after each change, in the way of `follow`."""
        return changes(self._send, [b"LOCKINFO", word(name)], members_state, seconds("wait", wait))

    # Queues

    def task(self, task: Task[Body, Result, Inbox]) -> AsyncTaskClient[Body, Result, Inbox]:
        """Returns the calls of a task: `submit`, `job`, `find_job` and `worker`."""
        return AsyncTaskClient(self, task)

    async def publish(
        self, topic: Name, body: Any, *, fence: Fence | None = None, **options: Unpack[PublishOptions]
    ) -> int:
        """Publishes a message, and returns its id when a majority has stored it.

        - `json`: encodes the body as JSON. Otherwise it is text, bytes or a number.
        - `headers`: at most 32, with 8 KiB together.
        - `name`: a further message with this name is dropped while this one exists, also as a dead
          letter, and for `dedup` of `configure_topic` after its end. Make that as long as the
          sender retries. See `publish_full` and `find_job`.
        - `id`: like `name`, but `dedup` counts from its last use, also if the message still waits.
        - `unique`: only one message with this text waits for its first delivery.
        - `key`: messages with the same key are delivered in order, one at a time.
        - `tenant`: whose job it is. Tenants share the handlers fairly, and can have limits of their
          own. A `key` orders the jobs of one tenant.
        - `priority`: from 0 to 9, by default 4. Higher ones come first.
        - `delay` or `at`: when the message becomes ready.
        - `ttl`: after this time it is dropped, unless a consumer has it. If it then fails or is
          returned, it is dropped too. See `on_expiry` of `configure_topic`.
        - `fence`: raises `FencedError` unless this lock is still held.
        """
        words = self._publication(topic, body, fence, options)
        if self._core.hooks or _may_be_duplicate(options):
            return int(published_id(await self._publish(words)))
        return int(await self._send(routing.request_for(words)))

    async def publish_full(
        self, topic: Name, body: Any, *, fence: Fence | None = None, **options: Unpack[PublishOptions]
    ) -> Published:
        """Like `publish`, but also tells whether the message was a duplicate."""
        is_full = _may_be_duplicate(options)
        reply = await self._publish(self._publication(topic, body, fence, options) + [b"FULL"] * is_full)
        return Published(id=published_id(reply), duplicate=is_full and bool(reply["duplicate"]))

    async def submit(
        self,
        topic: Name,
        body: Any,
        *,
        result_ttl: Duration = 3600,
        fence: Fence | None = None,
        **options: Unpack[PublishOptions],
    ) -> AsyncJobHandle:
        """Publishes a job whose result is kept, with the options of `publish`. Returns its handle.

        The handler returns a JSON value or bytes. This result commits with the job, and expires
        after `result_ttl`. With `name`, `id` or `unique`, look at the
        handle's `duplicate`.
        """
        check_topic(word(topic))
        options["headers"] = {**(options.get("headers") or {}), RESULT_HEADER: lifetime_header(result_ttl)}
        published = await self.publish_full(topic, body, fence=fence, **options)
        return AsyncJobHandle(self._core, self._timeout, word(topic), published.id, published.duplicate)

    def job(self, topic: Name, id: int | str) -> AsyncJobHandle:
        """Returns the handle for an id from `submit` or `publish`. It sends nothing."""
        return AsyncJobHandle(self._core, self._timeout, word(topic), job_id(id))

    async def find_job(self, topic: Name, name: Value) -> AsyncJobHandle | None:
        """Returns the handle of the newest job with this `name`, or None.

        It finds a job for as long as the name makes a duplicate, and then in the topic's history.
        """
        if (id := await self.call("QFIND", topic, name)) is not None:
            return self.job(topic, id)
        event = await newest_event(self._send_in_database_0, word(topic), b"NAME", word(name))
        return None if event is None else self.job(topic, event.first_id)

    async def history(
        self,
        topic: Name,
        *,
        name: Value | None = None,
        tenant: Value | None = None,
        key: Value | None = None,
        outcome: EventOutcome | None = None,
        contains: Value | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
    ) -> AsyncIterator[JobEvent]:
        """Yields the failures and ends of a topic's jobs that match all options, the newest first.

        A topic has none without `history` of `configure_topic`. `contains` is that of `jobs`. The
        range of time is `since <= ended_at < until`.
        """
        options = option(b"NAME", name) + option(b"TENANT", tenant) + option(b"KEY", key)
        options += option(b"OUTCOME", outcome) + option(b"CONTAINS", contains)
        options += date_option(b"SINCE", since) + date_option(b"UNTIL", until)
        async for row in self._rows(b"QHISTORY", topic, options):
            yield job_event(row)

    async def jobs(
        self,
        topic: Name,
        *,
        state: StoredState | None = None,
        group: Name | None = None,
        tenant: Value | None = None,
        key: Value | None = None,
        contains: Value | None = None,
    ) -> AsyncIterator[JobInfo]:
        """Yields the jobs of a topic, the oldest first.

        Its dead letters are in another topic, so only `state="dead"` yields them.

        `tenant`, `key` and `contains` search. `contains` is a text in the
        body or the reason, ignoring case.
        """
        options = option(b"STATE", state) + option(b"GROUP", group) + option(b"TENANT", tenant)
        options += option(b"KEY", key) + option(b"CONTAINS", contains)
        async for row in self._rows(b"PEEK", topic, options):
            yield job_info(row)

    async def tenants(self, topic: Name, *, group: Name | None = None) -> AsyncIterator[TenantInfo]:
        """Yields the tenants that have jobs, limits or a pause, by name."""
        async for row in self._rows(b"QTENANTS", topic, option(b"GROUP", group)):
            yield tenant_info(row)

    async def remove_jobs(
        self,
        topic: Name,
        *ids: int | str,
        forget_id: bool = False,
        children: bool = False,
        dead_children: bool = False,
    ) -> int:
        """Removes jobs in any state, and returns their number.

        With `forget_id`, the `name` or `id` of each can be used again at once.
        With `children`, it also removes and counts their children that have not ended.
        `dead_children` does that too, and includes those that are dead letters.
        """
        flags = job_flags(children=children, forget_id=forget_id, dead_children=dead_children)
        return await self._change_jobs(b"QREMOVE", topic, ids, *flags)

    async def retry_jobs(self, topic: Name, *ids: int | str, children: bool = False) -> int:
        """Makes delayed and dead jobs ready, and returns their number.

        `children` is that of a handle's `retry`. The children that will run again count too.
        """
        return await self._change_jobs(b"QRETRY", topic, ids, *job_flags(children=children))

    async def pause_topic(
        self, topic: Name, *, group: Name | None = None, tenant: Value | Omitted = OMITTED
    ) -> None:
        """Stops the deliveries to one group or all, or those of one tenant."""
        await self.call("QPAUSE", topic, *option(b"GROUP", group), *tenant_option(tenant))

    async def resume_topic(
        self, topic: Name, *, group: Name | None = None, tenant: Value | Omitted = OMITTED
    ) -> None:
        """Ends the pause of one group or all, or that of one tenant."""
        await self.call("QRESUME", topic, *option(b"GROUP", group), *tenant_option(tenant))

    async def publish_many(self, topic: Name, bodies: Iterable[Value]) -> list[int]:
        """Publishes messages in order, all or none, and returns their ids.

        A batch has at most 4,096 messages and 8 MiB. For options, use `Transaction.publish`.
        """
        if isinstance(bodies, Mapping):
            raise TypeError("bodies must be a list, not a mapping, of which only the keys would be sent")
        transaction = Transaction()
        for body in list_words("bodies", bodies):
            transaction.call("PUB", topic, body)
        # The cluster checks each PUB beforehand, so STRICT would change nothing.
        return await self._commit(transaction, strict=False)

    async def configure_topic(
        self,
        topic: Name,
        *,
        max_failures: int | None = None,
        backoff: Iterable[Duration] | None = None,
        dead_letters: Name | None = None,
        max_length: int | None = None,
        key_limit: int | None = None,
        dedup: Duration | None = None,
        lease: Duration | None = None,
        rate: tuple[int, Duration] | Literal[False] | None = None,
        max_leased: int | Literal[False] | None = None,
        on_expiry: Literal["drop", "dead"] | None = None,
        history: tuple[int, Duration] | Literal[False] | None = None,
        max_crashes: int | Literal[False] | None = None,
        dead_ttl: Duration | Literal[False] | None = None,
    ) -> None:
        """Changes the given settings of a topic, for all clients. A topic works without this call.

        - `max_failures`: so many failures make a message a dead letter (16).
        - `backoff`: the delays after the first, second and later failures. The last one repeats.
          An empty list restores the default.
        - `dead_letters`: the topic for dead letters (`TOPIC.dlq`).
        - `max_length`: a further message is refused with the code `"QFULL"`.
        - `key_limit`: so many messages with the same key are delivered at a time (1).
        - `dedup`: how long a `name` is remembered after its job, or an `id` (2 minutes).
        - `lease`: the default lease of `fetch` (30 s).
        - `rate`: with `(10, 60)`, each group gets at most 10 deliveries in any 60 s.
        - `max_leased`: each group has at most so many deliveries at a time.
        - `on_expiry`: with `"dead"`, a message whose `ttl` is over becomes a dead letter. The
          default is `"drop"`.
        - `history`: with `(1000, 3600)`, the newest 1,000 failures and ends of jobs are kept for an
          hour, with bodies and step values. False, the default, deletes them.
        - `max_crashes`: a job becomes a dead letter when so many workers have vanished with it,
          from 3 to 1000 (3). An app runs such a job alone first, so that no other job dies.
        - `dead_ttl`: a setting of a dead-letter queue, such as `TOPIC.dlq`. It deletes each dead
          letter this long after its death. By default, they stay.
        False switches each of them off.
        """
        if on_expiry not in (None, "drop", "dead"):
            raise UsageError(f"on_expiry must be 'drop' or 'dead', not {on_expiry!r}")
        words = option(b"MAXDELIVER", max_failures) + option(b"DLQ", dead_letters)
        words += option(b"MAXLEN", max_length) + option(b"KEYLIMIT", key_limit)
        words += time_option(b"DEDUP", "dedup", dedup) + time_option(b"LEASE", "lease", lease)
        words += limit_option(b"MAXLEASED", max_leased) + rate_option(rate) + option(b"ONEXPIRY", on_expiry)
        words += count_and_time_option(b"HISTORY", "events", history)
        words += limit_option(b"MAXCRASHES", max_crashes) + lifetime_option(b"DEADTTL", "dead_ttl", dead_ttl)
        if backoff is not None:
            if not isinstance(backoff, Iterable):
                raise TypeError(f"backoff must be a list of delays, such as [{backoff!r}]")
            # The cluster takes 0 for "not set", and a worker would then choose its own delays.
            delays = [millis("backoff", seconds("backoff", delay) or 0.001) for delay in backoff]
            words += [b"BACKOFF", *(delays or [b"0"])]
        if words:
            await self.call("QSET", topic, *words)

    async def configure_tenant(
        self,
        topic: Name,
        tenant: Value,
        *,
        rate: tuple[int, Duration] | Literal[False] | None = None,
        max_leased: int | Literal[False] | None = None,
        max_length: int | Literal[False] | None = None,
        reset: bool = False,
    ) -> None:
        """Changes the given limits of a tenant.

        The tenant `"*"` stands for the defaults, which apply to each tenant separately. The limits
        are those of `configure_topic`. Each replaces its default, also False, which means no limit.
        `reset` first forgets the tenant's own limits.
        """
        words = [b"RESET"] * reset + rate_option(rate)
        words += limit_option(b"MAXLEASED", max_leased) + limit_option(b"MAXLEN", max_length)
        if words:
            await self.call("QSET", topic, "TENANT", tenant, *words)

    def worker(
        self,
        topic: Name,
        *,
        concurrency: int = 1,
        group: Name | None = None,
        lease: Duration = 30,
        grace: Duration = GRACE,
        detached: bool = False,
        time_limit: Duration | None = None,
        json: bool = False,
        results_in_history: bool = False,
    ) -> Callable[[Callable[[Job], Awaitable[object]]], AsyncWorker]:
        """Returns a decorator that makes a worker: an app with one handler. Start it with `run`.

        Up to `concurrency` jobs run at a time. When the handler returns, the job is acknowledged,
        in one step with `job.transaction`. After an exception, it runs again after the topic's
        `backoff`, or by default after 1 s, 2 s, 4 s and so on up to 5 minutes. In the end it
        becomes a dead letter. See also `Postpone`, `Retry` and `Reject`.

        With `json`, `job.data` is the parsed body, and a job with another body is rejected. For a
        job from `submit`, the value that the handler returns is the result. With
        `results_in_history`, the topic's history keeps this value for each job, up to 64 KiB.

        After `time_limit`, a job has failed: `job.lost` is true, and an async handler is cancelled.

        The worker extends the `lease` of a job while the handler runs. After `stop`, running jobs
        have the time `grace` to finish; set it below the time after which the process is killed.
        A `group` must exist; the command GROUPADD adds one.

        If the connection breaks, the running jobs are delivered again. For long jobs, `detached`
        prevents that. But then the jobs of a dead worker wait until their lease ends.
        """
        if callable(topic):
            raise UsageError("the decorator needs a topic: @client.worker('jobs')")
        handler = functools.partial(
            Handler,
            word(topic),
            concurrency=concurrency,
            lease=lease,
            detached=detached,
            time_limit=time_limit,
            group=group,
            json=json,
            results_in_history=results_in_history,
        )
        return lambda function: AsyncWorker(self._binding(), handler(function), grace)

    async def schedules(self, topic: Name) -> list[Schedule]:
        """Returns the schedules of a topic, with their next times. It scans the keys."""
        return await list_schedules(self._send_in_database_0, word(topic))

    async def remove_schedule(self, topic: Name, name: Name) -> bool:
        """Returns False if there was none. A running worker that has it creates it again."""
        plan = Plan(word(topic), word(name), {}, None)
        await self.call("PURGE", plan.ticks)
        return bool(await self._send_in_database_0([b"DEL", plan.key]))

    async def fetch(
        self,
        topic: Name,
        *,
        count: int = 1,
        wait: Duration = 0,
        group: Name | None = None,
        lease: Duration | None = None,
        detached: bool = False,
    ) -> list[Message]:
        """Returns up to `count` messages, or none after `wait`. Most programs need only `worker`.

        Answer each with `ack` or `nack`. It is delivered again if its `lease` ends before or,
        unless it is `detached`, if the connection breaks.
        """
        source = Source(word(topic), None if group is None else word(group), lease, detached)
        until = clock() + seconds("wait", wait)
        while True:
            rest = min(max(until - clock(), 0), WAIT_MAX)
            reply = await self._send(source.fetch(self._core.transport, count, rest, self._timeout))
            if reply or clock() >= until:
                return source.messages(reply)

    async def ack(self, *messages: Message) -> int:
        """Acknowledges messages. Returns how many of these deliveries were still current."""
        batches: dict[tuple[bytes, bytes | None], list[Message]] = {}
        for message in messages:
            batches.setdefault((message.topic, message.group), []).append(message)
        writes = [
            ack_words(batch[at : at + ACK_IDS_MAX])
            for batch in batches.values()
            for at in range(0, len(batch), ACK_IDS_MAX)
        ]
        return sum(await self._write_each(writes))

    async def nack(
        self,
        message: Message,
        *,
        delay: Duration | None = None,
        keep: bool = False,
        dead: bool = False,
        reason: str | None = None,
    ) -> bool:
        """Returns a message to its topic. Returns False if the delivery has ended before.

        It is ready again after `delay`, or after the topic's backoff. That counts as a failure,
        except with `keep`. With `dead`, it becomes a dead letter at once. `reason` stays with the
        message.
        """
        words = nack_words(message, delay=delay, keep=keep, dead=dead, reason=reason)
        return bool(await self._send(routing.request_for(words)))

    async def extend(self, message: Message, lease: Duration) -> bool:
        """Gives a delivery a new lease, from now. Returns False if it has ended before."""
        return bool(await self._send(Request(extend_words(message, lease), Resend.REPEAT)))

    def _binding(self) -> Binding:
        return Binding(self._core, self._timeout, lambda task, job: AsyncTaskJob(task, job, self))

    async def _check_names(self, commands: list[list[bytes]]) -> None:
        if (job := current_job.get()) and not job.has_handler_ended:
            await job.mistakes.check_names(commands, self._core.transport, self._timeout)

    async def _call(self, words: list[bytes]) -> Any:
        command = words[0].upper()
        if command == b"PUB":
            await self._check_names([words])
        if command in routing.WORDS_PER_KEY:
            return await self._write_to_shards(words)
        if command == b"SELECT" and words[1:] == [word(self._core.transport.database)]:
            return await self._send(Request(words, Resend.READ))
        return await self._send(routing.request_for(words))

    def _send(self, request: Request) -> Awaitable[Any]:
        if job := current_job.get():
            job.note_request(request.words)
        return self._core.transport.send(request, self._timeout)

    def _send_in_database_0(self, words: list[bytes]) -> Awaitable[Any]:
        return self._send(routing.request_for(words).in_database_0())

    def _rows(self, command: bytes, topic: Name, options: list[bytes]) -> AsyncIterator[Any]:
        return rows(lambda words: self._send(Request(words, Resend.READ)), command, word(topic), options)

    async def _publish(self, words: list[bytes]) -> Any:
        """A full node also refuses a duplicate. Its caller must still learn that the job exists."""

        async def send_or_find(commands: list[list[bytes]]) -> list[Any]:
            until = clock() + self._timeout
            try:
                return await self._write_each(commands)
            except RefusedError as error:
                if lacks_room(error) and (name := option_in(words, b"NAME") or option_in(words, b"ID")):
                    with contextlib.suppress(Error):
                        tenant = option_in(words, b"TENANT") or b""
                        find = routing.request_for([b"QFIND", words[1], name, b"TENANT", tenant])
                        if (id := await self._core.transport.send(find, until - clock())) is not None:
                            return [{"id": id, "duplicate": True}]
                raise

        await self._check_names([words])
        (reply,) = await publish_with_hooks(self._core.hooks, [words], send_or_find)
        return reply

    def _publication(
        self, topic: Name, body: Any, fence: Fence | None, options: PublishOptions
    ) -> list[bytes]:
        single = transaction_with(self._core.values).publish(topic, body, **options)
        return only_command(single) + fence_option(fence)

    async def _change_jobs(self, command: bytes, topic: Name, ids: Iterable[int | str], *flags: bytes) -> int:
        words = [word(job_id(id)) for id in ids]
        batches = (words[at : at + ACK_IDS_MAX] for at in range(0, len(words), ACK_IDS_MAX))
        return sum(await self._write_each([[command, word(topic), *batch, *flags] for batch in batches]))

    async def _write_to_shards(self, words: list[bytes]) -> Any:
        """Sends a write as one request for each shard, because a session belongs to one."""
        shards = self._core.transport.shards
        try:
            replies = await self._write_each(routing.split(words, shards))
        except RefusedError as error:
            # The session for this very write may have revealed the number of shards.
            if error.code != "CROSSSLOT" or shards == self._core.transport.shards:
                raise
            return await self._write_to_shards(words)
        return sum(replies) if isinstance(replies[0], int) else replies[0]

    async def _write_each(self, writes: list[list[bytes]]) -> list[Any]:
        requests = [routing.request_for(words) for words in writes]
        replies: list[Any] = []
        until = clock() + self._timeout
        for request in requests:
            try:
                replies.append(await self._core.transport.send(request, until - clock()))
            except Error as error:
                if not replies:
                    raise
                raise InDoubtError(f"only {len(replies)} of {len(writes)} parts are done: {error}") from error
        return replies


def _may_be_duplicate(options: Mapping[str, object]) -> bool:
    return bool(options) and any(options.get(name) is not None for name in ("name", "id", "unique"))
