"""Stores which queues are bound to an exchange, because a publisher may not know them all."""

import json
from collections.abc import Callable
from typing import NamedTuple

from .._blocking import Client


class Routes(NamedTuple):
    kind: str
    """The type of the exchange."""
    bindings: list[tuple[str, str]]
    """Pairs of a binding key and a queue."""


def _decode(value: bytes | None) -> Routes:
    if value is None:
        return Routes("direct", [])
    stored = json.loads(value)
    return Routes(stored["type"], [(key, queue) for key, queue in stored["bindings"]])


class Bindings:
    """Each exchange has one key."""

    def __init__(self, client: Client, prefix: str) -> None:
        self._client = client
        self._prefix = f"{prefix}celery-exchange-"

    def of(self, exchange: str) -> Routes:
        return _decode(self._client.get(self._prefix + exchange))

    def add(self, exchange: str, kind: str, *bindings: tuple[str, str]) -> None:
        self._change(exchange, lambda old: Routes(kind, sorted({*old.bindings, *bindings})))

    def remove(self, exchange: str, binding: tuple[str, str]) -> None:
        self._change(exchange, lambda old: Routes(old.kind, sorted(set(old.bindings) - {binding})))

    def forget(self, exchange: str) -> None:
        self._client.delete(self._prefix + exchange)

    def _change(self, exchange: str, change: Callable[[Routes], Routes]) -> None:
        key = self._prefix + exchange
        while True:
            value, version = self._client.get_versioned(key)
            new = change(old := _decode(value))
            text = json.dumps({"type": new.kind, "bindings": new.bindings})
            if new == old or self._client.set(key, text, if_version=version):
                return
