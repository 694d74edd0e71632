"""Stores which queues are bound to an exchange, because a publisher may not know them all.

Each exchange has one key, which FLUSHALL or an eviction can delete. So each process remembers what
it has read, and adds that again if the key is missing, or if another process has created it anew.
"""

import json
import logging
import threading
import time
import uuid
from collections.abc import Callable
from typing import NamedTuple

from .._errors import Error
from ._settings import Settings
from ._time_limit import TimeLimit

_CHECK_INTERVAL = 2.0
# For this time, other processes can tell a deleted exchange from a lost one.
_DELETED_TTL = 7 * 86_400

log = logging.getLogger("quorate")


class Routes(NamedTuple):
    kind: str = "direct"
    """The type of the exchange."""
    bindings: frozenset[tuple[str, str]] = frozenset()
    """Pairs of a binding key and a queue."""
    generation: str | None = None
    """Is chosen when the key is created. None means that there is no key."""

    @property
    def is_empty(self) -> bool:
        return self.kind == "direct" and not self.bindings


def _decode(value: bytes | None) -> Routes:
    if value is None:
        return Routes()
    stored = json.loads(value)
    return Routes(stored["type"], frozenset(map(tuple, stored["bindings"])), stored.get("generation", ""))


def _encode(routes: Routes) -> str:
    kind, bindings, generation = routes
    return json.dumps({"type": kind, "bindings": sorted(bindings), "generation": generation})


_known: dict[Settings, dict[str, Routes]] = {}


class Bindings:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._known = _known.setdefault(settings, {})
        self._declared: set[str] = set()
        self._stop: threading.Event | None = None

    def of(self, limit: TimeLimit, exchange: str) -> Routes:
        return self._change(limit, exchange, lambda old: old)

    def add(self, limit: TimeLimit, exchange: str, kind: str, *bindings: tuple[str, str]) -> None:
        self._change(limit, exchange, lambda old: Routes(kind, old.bindings | {*bindings}, old.generation))
        self._declared.add(exchange)

    def remove(self, limit: TimeLimit, exchange: str, binding: tuple[str, str]) -> None:
        self._change(limit, exchange, lambda old: old._replace(bindings=old.bindings - {binding}))

    def forget(self, limit: TimeLimit, exchange: str) -> None:
        self._change(limit, exchange, lambda old: Routes(generation=old.generation))
        self._declared.discard(exchange)

    def start_checks(self) -> None:
        """A consumer restores its bindings, because a new publisher has never seen them."""
        if self._declared and not self._stop:
            self._stop = stop = threading.Event()
            threading.Thread(target=self._check, args=(stop,), name="quorate-bindings", daemon=True).start()

    def stop_checks(self) -> None:
        stop, self._stop = self._stop, None
        if stop:
            stop.set()

    def _check(self, stop: threading.Event) -> None:
        while True:
            # A thread that waits for an event in the master of uWSGI would crash its workers.
            time.sleep(_CHECK_INTERVAL)
            if stop.is_set():
                return
            for exchange in list(self._declared):
                try:
                    self.of(TimeLimit(self._settings), exchange)
                except Error as error:
                    log.debug("cannot check the bindings of %r: %s", exchange, error)

    def _change(self, limit: TimeLimit, exchange: str, change: Callable[[Routes], Routes]) -> Routes:
        key = f"{self._settings.prefix}celery-exchange-{exchange}"
        while True:
            known = self._known.get(exchange)
            value, version = limit.client.get_versioned(key)
            new = stored = _decode(value)
            if known and known.generation != stored.generation:
                kind = known.kind if value is None else stored.kind
                new = Routes(kind, stored.bindings | known.bindings, stored.generation)
            new = change(new)
            if new == stored:
                break
            if value is None:
                new = new._replace(generation=uuid.uuid4().hex)
            ttl = _DELETED_TTL if new.is_empty else None
            if limit.client.set(key, _encode(new), if_version=version, ttl=ttl):
                break
        if new.is_empty:
            self._known.pop(exchange, None)
        else:
            self._known[exchange] = new
        return new
