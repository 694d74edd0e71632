"""Counts the parts of a chord, each once, and keeps their outcomes until the callback is sent.

A part that runs again is not counted again, but it looks whether the chord is complete. So a worker
that dies after the last count does not leave the chord waiting.
"""

import json
import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from .._arguments import millis
from .._blocking import Client
from .._errors import ConflictError, Error, LockLostError, RefusedError
from .._transaction import Transaction

_PARTS_PER_DELETE = 4096
_LOCK_TTL = 10
# For this time, a part that runs again cannot begin a new count.
_DONE_TTL = 86_400


def _checked(replies: list[Any]) -> list[Any]:
    """After a count has failed, the callback would come too early or never."""
    for reply in replies:
        if isinstance(reply, RefusedError):
            raise RefusedError(f"cannot count the parts of a chord: {reply}", reply.code)
    return replies


class Chord:
    """All keys of a chord have its id as their tag, so one transaction can change them."""

    def __init__(self, client: Client, prefix: str, group_id: str, ttl: float | None) -> None:
        self._client = client
        self._ttl = ttl
        self._name = f"{prefix}celery-chord-{{{group_id}}}"
        self._size, self._added, self._count, self._order, self._done = (
            f"{self._name}.{field}" for field in ("size", "added", "count", "order", "done")
        )

    def begin(self) -> None:
        """Forgets an earlier run. A frozen chord has the same ids each time that it is applied."""
        if self._client.call("EXISTS", self._order, self._done):
            with self._locked():
                if self._client.exists(self._done):
                    self._clear(self._task_ids())
                    self._client.delete(self._done)

    def set_size(self, size: int) -> None:
        self._client.set(self._size, size, ttl=self._ttl)

    def grow(self) -> None:
        _checked(self._client.commit(self._with_expiry(Transaction().increment(self._added), self._added)))

    def add(self, task_id: str, index: int | None, outcome: bytes | str) -> int | None:
        """Stores the outcome of a part, unless it has one. Returns the count if it is complete."""
        part = self.key_of(task_id)
        transaction = Transaction().watch(part, 0).watch(self._done, 0).set(part, outcome, ttl=self._ttl)
        transaction.call("APPEND", self._order, json.dumps([index, task_id]) + "\n").increment(self._count)
        counts = (self._count, self._size, self._added)
        self._with_expiry(transaction, self._order, *counts)
        try:
            # If APPEND fails, the order lacks this part, and the last part then fails the chord.
            stored, _appended, *counted = self._client.commit(transaction.call("MGET", *counts))
            count, size, added = _checked([stored, *counted])[-1]
        except ConflictError:
            count, size, added = self._client.get_many(counts)
        return int(count) if count and size and int(count) >= int(size) + int(added or 0) else None

    @contextmanager
    def finishing(self, shape_key: bytes, result_ttl: float | None) -> Iterator[list[str]]:
        """Yields the ids of the parts in their order, or none if another worker was first.

        Afterwards, the shape of a nested header lasts only as long as the results that it names.
        """
        with self._locked():
            task_ids = [] if self._client.exists(self._done) else self._task_ids()
            yield task_ids
            if task_ids:
                # A full cluster refuses the mark, but accepts the deletion. An error would make
                # Celery report the part again, as a failure, and so send a second callback.
                with suppress(RefusedError):
                    self._client.set(self._done, 1, ttl=_DONE_TTL)
                self._clear(task_ids)
                with suppress(Error):
                    if result_ttl and self._client.exists(shape_key):
                        self._client.call("PEXPIRE", shape_key, millis("result_expires", result_ttl), "LT")

    def key_of(self, task_id: str) -> str:
        """Returns the key of a part's outcome."""
        return f"{self._name}.part.{task_id}"

    @contextmanager
    def _locked(self) -> Iterator[None]:
        # A loss shows only when the work is done, and must not make the last part fail.
        with suppress(LockLostError), self._client.lock(self._name, wait=math.inf, ttl=_LOCK_TTL):
            yield

    def _task_ids(self) -> list[str]:
        parts = [json.loads(line) for line in (self._client.get(self._order) or b"").splitlines()]
        parts.sort(key=lambda part: math.inf if part[0] is None else part[0])
        return [task_id for _, task_id in parts]

    def _clear(self, task_ids: list[str]) -> None:
        keys = [*map(self.key_of, task_ids), self._size, self._added, self._count, self._order]
        for at in range(0, len(keys), _PARTS_PER_DELETE):
            self._client.delete(*keys[at : at + _PARTS_PER_DELETE])

    def _with_expiry(self, transaction: Transaction, *keys: str) -> Transaction:
        if self._ttl:
            for key in keys:
                transaction.call("PEXPIRE", key, millis("result_expires", self._ttl))
        return transaction
