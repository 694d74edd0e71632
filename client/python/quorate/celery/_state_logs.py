"""Keeps the recent states of unfinished tasks, so that `on_message` gets each of them.

The key of a result has only the latest state. A second key in the same shard, the *log*, has the
recent ones. One transaction writes both, and one MGET reads both. Live messages would need a
subscription before each `delay()`, because a task can report before its caller waits.

When a task stops running, its log is *released*: it stays for late readers, but a node that needs
the space evicts it before any other data.

Invariant: the key of a result is complete without the log. The cluster may refuse or evict a log.
"""

import functools
import os
import struct
from collections import OrderedDict
from contextlib import suppress
from typing import NamedTuple

from .._arguments import millis
from .._errors import AuthError, ConflictError, Error, RefusedError
from .._protocol.ports import clock
from .._protocol.routing import tag_of
from .._transaction import Transaction
from ._settings import Settings, shared_client
from ._warnings import warn_once

_ID_BYTES = 8
# Each state follows a random id and its length.
_HEADER = struct.Struct(f">{_ID_BYTES}sI")
_BEFORE_FIRST = b""
# A log of twice this size is cut to this size.
_KEPT_BYTES = 256 << 10
# A process keeps only the logs that it has written in its last two generations.
_GENERATION_BYTES = 2 << 20
_GENERATION_LOGS = 4096
# A log up to this size, such as a lone STARTED, is about as large as its result. It is not worth a
# further write for each task.
_UNRELEASED_BYTES_MAX = 512
# SET with JOB makes an evictable key at once if the job does not exist.
_NO_JOB = 0
_CURSORS_MAX = 10_000
_ASK_AGAIN_AFTER = 60.0


class _Entry(NamedTuple):
    offset: int
    id: bytes
    state: bytes


def _entries(log: bytes) -> list[_Entry]:
    entries, offset = [], 0
    while (start := offset + _HEADER.size) <= len(log):
        id, length = _HEADER.unpack_from(log, offset)
        entries.append(_Entry(offset, id, log[start : start + length]))
        offset = start + length
    return entries


def states_after(cursor: bytes | None, log: bytes) -> tuple[list[bytes], bytes]:
    """Returns the unread states, and the next cursor. Without a cursor, all count as read."""
    entries = _entries(log)
    ids = [_BEFORE_FIRST, *(entry.id for entry in entries)]
    if cursor is None:
        return [], ids[-1]
    # If the entry of the cursor has expired or was cut off, all others are later.
    unread = entries[ids.index(cursor) :] if cursor in ids else entries
    return [entry.state for entry in unread], ids[-1]


class StateLogs:
    """Each `key` is that of a result. A race of threads at most changes when a log is deleted."""

    def __init__(self, settings: Settings) -> None:
        self._client = shared_client(settings)
        self._prefix = f"{settings.prefix}celery-task-states-".encode()
        self._refused_until = 0.0
        self._older: set[bytes] = set()
        self._recent: set[bytes] = set()
        self._recent_bytes = 0
        self._to_release: set[bytes] = set()
        self._release_refused_until = 0.0
        self._cursors: OrderedDict[bytes, bytes] = OrderedDict()

    def name_of(self, key: bytes) -> bytes:
        return self._prefix + (b"{%s}" % key if tag_of(key) == key else key)

    @property
    def is_allowed(self) -> bool:
        return clock() >= self._refused_until

    def note_refusal(self, error: RefusedError) -> None:
        if isinstance(error, AuthError):
            self._refused_until = clock() + _ASK_AGAIN_AFTER
        names = self._prefix.decode()
        warn_once(f"on_message may miss states: the cluster refuses the keys {names}* with {error.code}")

    # Writing

    def store(self, key: bytes, state: bytes, ttl: float | None, log_ttl: float, version: int | None) -> bool:
        """Writes the result and its log. After False, the caller must write the result.

        With `version`, it writes nothing if the result has changed since.
        """
        entry = _HEADER.pack(os.urandom(_ID_BYTES), len(state)) + state
        if len(entry) > _KEPT_BYTES or not self.is_allowed:
            return False
        name = self.name_of(key)
        transaction = Transaction().set(key, state, ttl=ttl).call("APPEND", name, entry).expire(name, log_ttl)
        if version is not None:
            transaction.watch(key, version)
        try:
            replies = self._client.commit(transaction)
            for reply in replies:
                if isinstance(reply, RefusedError):
                    raise reply
        except ConflictError:
            return False
        except RefusedError as error:
            self.note_refusal(error)
            return False
        self._recent.add(name)
        if replies[1] > _UNRELEASED_BYTES_MAX:
            self._to_release.add(name)
        self._recent_bytes += len(entry)
        if self._recent_bytes >= _GENERATION_BYTES or len(self._recent) >= _GENERATION_LOGS:
            self._begin_generation()
        if replies[1] > 2 * _KEPT_BYTES:
            self._cut(name)
        return True

    def release(self, key: bytes, log_ttl: float) -> None:
        """Makes the log evictable, if this process has written it. A later state undoes that."""
        name = self.name_of(key)
        if name not in self._to_release:
            return
        self._to_release.discard(name)
        if clock() < self._release_refused_until:
            return
        with suppress(Error):  # The log also expires, and ends with its generation.
            try:
                self._rewrite_as_job_key(name, log_ttl)
            except RefusedError as error:
                if error.code == "OOM":
                    self._client.delete(name)
                elif isinstance(error, AuthError):
                    self._release_refused_until = clock() + _ASK_AGAIN_AFTER
                    warn_once(
                        "the states of finished tasks can fill a small node: to evict them, "
                        f"the user needs GETV and SET on {self._prefix.decode()}*"
                    )

    def _rewrite_as_job_key(self, name: bytes, log_ttl: float) -> None:
        log, version = self._client.get_versioned(name)
        if log:
            ttl_ms = millis("state_log_expires", log_ttl)
            # As a topic, the log's own name is in the right shard, and within the user's rights.
            # The version protects the states of a retry that already runs in another process.
            self._client.call("SET", name, log, "PX", ttl_ms, "IFVER", version, "JOB", name, _NO_JOB)

    def make_room(self) -> bool:
        """Deletes the logs that this process has written. Returns False if it knows none."""
        had_logs = bool(self._older or self._recent)
        self._begin_generation()
        self._begin_generation()
        return had_logs

    def forget(self, key: bytes) -> None:
        with suppress(RefusedError):
            # Most tasks have no log, and a read is cheaper than a write.
            if self.is_allowed and self._client.exists(self.name_of(key)):
                self._client.delete(self.name_of(key))

    def _begin_generation(self) -> None:
        unused = self._older - self._recent
        self._older = self._recent
        self._recent = set()
        self._recent_bytes = 0
        self._to_release -= unused
        if unused:
            with suppress(Error):  # They also expire.
                self._client.delete(*unused)

    def _cut(self, name: bytes) -> None:
        with suppress(Error):  # The next state tries again.
            log, version = self._client.get_versioned(name)
            if log:
                start = next(
                    entry.offset for entry in _entries(log) if len(log) - entry.offset <= _KEPT_BYTES
                )
                self._client.set(name, log[start:], keep_ttl=True, if_version=version)

    # Reading

    def cursor_of(self, key: bytes) -> bytes | None:
        """Returns where a wait begins, if this process has sent the task or has waited for it."""
        return self._cursors.get(key)

    def set_cursor(self, key: bytes, cursor: bytes = _BEFORE_FIRST) -> None:
        self._cursors[key] = cursor
        if len(self._cursors) > _CURSORS_MAX:
            self._cursors.popitem(last=False)


@functools.cache
def shared_logs(settings: Settings) -> StateLogs:
    """Celery makes a backend for each thread, but one thread may wait for the task of another."""
    return StateLogs(settings)
