"""Counts the parts of a chord, each once, and keeps their results until the callback is sent.

A part that runs again is not counted again, but it looks whether the chord is complete. So a worker
that dies after the last count does not leave the chord waiting.
"""

import json
import math
from collections.abc import Iterator
from contextlib import contextmanager

from .._arguments import millis
from .._blocking import Client
from .._errors import ConflictError
from .._transaction import Transaction

_PARTS_PER_DELETE = 4096
_LOCK_TTL = 10


class Chord:
    """All keys of a chord have its id as their tag, so one transaction can change them."""

    def __init__(self, client: Client, prefix: str, group_id: str, ttl: float | None) -> None:
        self._client = client
        self._ttl = ttl
        self._name = f"{prefix}celery-chord-{{{group_id}}}"
        self._size, self._added, self._count, self._order, self._done = (
            f"{self._name}.{field}" for field in ("size", "added", "count", "order", "done")
        )

    def set_size(self, size: int) -> None:
        self._client.set(self._size, size, ttl=self._ttl)

    def grow(self) -> None:
        self._client.commit(self._with_expiry(Transaction().increment(self._added), self._added))

    def add(self, task_id: str, index: int | None, outcome: bytes | str) -> bool:
        """Stores the outcome of a part, unless it has one. Returns whether the callback is due."""
        part = self._part(task_id)
        transaction = Transaction().watch(part, 0).watch(self._done, 0).set(part, outcome, ttl=self._ttl)
        transaction.call("APPEND", self._order, json.dumps([index, task_id]) + "\n").increment(self._count)
        self._with_expiry(transaction, self._order, self._count, self._size, self._added)
        counts = (self._count, self._size, self._added)
        try:
            count, size, added = self._client.commit(transaction.call("MGET", *counts))[-1]
        except ConflictError:
            count, size, added = self._client.get_many(counts)
        return size is not None and int(count or 0) >= int(size) + int(added or 0)

    @contextmanager
    def finishing(self, remember_for: float) -> Iterator[list[str] | None]:
        """Yields the ids of the parts in their order, or None if another worker was first."""
        lock = self._client.lock(self._name, wait=math.inf, ttl=_LOCK_TTL)
        lock.acquire()
        try:
            order, done = self._client.get_many([self._order, self._done])
            if done or not order:
                yield None
                return
            parts = [json.loads(line) for line in order.splitlines()]
            parts.sort(key=lambda part: math.inf if part[0] is None else part[0])
            yield [task_id for _, task_id in parts]
            transaction = Transaction().set(self._done, 1, ttl=remember_for)
            self._client.commit(transaction.delete(self._size, self._added, self._count, self._order))
        finally:
            lock.release()
        for at in range(0, len(parts), _PARTS_PER_DELETE):
            self._client.delete(*(self._part(task_id) for _, task_id in parts[at : at + _PARTS_PER_DELETE]))

    def keys_of(self, task_ids: list[str]) -> list[str]:
        """Returns the keys of the outcomes."""
        return [self._part(task_id) for task_id in task_ids]

    def _part(self, task_id: str) -> str:
        return f"{self._name}.part.{task_id}"

    def _with_expiry(self, transaction: Transaction, *keys: str) -> Transaction:
        if self._ttl:
            for key in keys:
                transaction.call("PEXPIRE", key, millis("result_expires", self._ttl))
        return transaction
