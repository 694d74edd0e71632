"""Receives live messages: control commands, their replies, events and broadcast tasks.

They are not stored, so a dead worker or monitor leaves nothing behind in the cluster. A subscriber
misses those that are sent while it changes its node.
"""

import functools
import logging
import math
import re
from collections import deque
from collections.abc import Callable
from typing import Any

from .._errors import Error, is_transient
from .._io.threads import run
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from ._envelope import Envelope, decode
from ._inbox import Inbox

_BACKLOG_BYTES_MAX = 32 << 20
_UNSUBSCRIBE_WITHIN = 1.0
_ERROR_PAUSE = 1.0

log = logging.getLogger("quorate")


def channel_of(prefix: str, exchange: str, routing_key: str) -> str:
    return f"{prefix}{exchange}/{routing_key}"


def pattern_of(prefix: str, exchange: str, kind: str, binding_key: str) -> bytes:
    """A fanout exchange ignores keys, except for a filter of events such as `worker.#`."""
    if kind == "fanout" and "#" not in binding_key:
        binding_key = "#"
    escape = functools.partial(re.sub, r"[\\*?\[]", r"\\\g<0>")
    return (escape(channel_of(prefix, exchange, "")) + escape(binding_key).replace("#", "*")).encode()


class LiveQueue:
    """Collects messages from its binding on, because replies come before their consumer starts."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.patterns: set[bytes] = set()
        self.callback: Callable[[Envelope], object] | None = None
        self._backlog: deque[bytes] = deque()
        self._backlog_bytes = 0
        self._is_full = False

    def add(self, body: bytes) -> None:
        was_full, self._is_full = self._is_full, self._backlog_bytes > _BACKLOG_BYTES_MAX
        if not self._is_full:
            self._backlog.append(body)
            self._backlog_bytes += len(body)
        elif not was_full:
            log.warning("the consumer of %r is too slow, and misses broadcasts", self.name)

    def is_ready(self) -> bool:
        return bool(self._backlog and self.callback)

    def take(self) -> Callable[[], object]:
        body = self._backlog.popleft()
        self._backlog_bytes -= len(body)
        return functools.partial(self._deliver, body)

    def refill(self) -> None:
        pass

    def _deliver(self, body: bytes) -> None:
        if (envelope := decode(body)) is None:
            log.warning("a broadcast for %r is not from Celery, and is dropped", self.name)
        elif self.callback:
            envelope["properties"]["delivery_tag"] = 0
            self.callback(envelope)


class Subscriptions:
    """Subscribes on the connection of an inbox, and again on each later one."""

    def __init__(self, inbox: Inbox) -> None:
        self._inbox = inbox
        self._transport = inbox.transport
        self._queues: list[LiveQueue] = []
        self._transport.on_push.append(self._on_push)
        self._transport.on_disconnect.append(self._restore)
        with inbox.mutex:
            self._retry = self._transport.runtime.alarm(self._restore)

    def add(self, queue: LiveQueue, pattern: bytes) -> None:
        if pattern in queue.patterns:
            return
        with self._inbox.mutex:
            queue.patterns.add(pattern)
            if queue not in self._queues:
                self._queues.append(queue)
                self._inbox.sources.append(queue)
        try:
            self._send([b"PSUBSCRIBE", pattern], self._inbox.settings.timeout)
        except BaseException:
            with self._inbox.mutex:
                queue.patterns.discard(pattern)
            raise

    def remove(self, queue: LiveQueue) -> None:
        with self._inbox.mutex:
            self._queues.remove(queue)
            self._inbox.sources.remove(queue)
            unused = queue.patterns - self._patterns()
        try:
            if unused:
                self._send([b"PUNSUBSCRIBE", *unused], _UNSUBSCRIBE_WITHIN)
        except Error:
            pass  # The subscription ends with the connection, and its messages are ignored.

    def _patterns(self) -> set[bytes]:
        return {pattern for queue in self._queues for pattern in queue.patterns}

    def _send(self, words: list[bytes], timeout: float) -> None:
        run(self._transport.send(Request(words, Resend.READ), timeout))

    def _restore(self) -> None:
        if patterns := self._patterns():
            self._transport.start(
                Request([b"PSUBSCRIBE", *patterns], Resend.READ), math.inf, self._on_restored
            )

    def _on_restored(self, request: Request) -> None:
        if request.error and is_transient(request.error):
            log.warning("cannot subscribe to broadcasts, and will try again: %s", request.error)
            self._retry.set(clock() + _ERROR_PAUSE)
        elif request.error:
            self._inbox.fail(request.error)

    def _on_push(self, push: Any) -> None:
        if isinstance(push, list) and push[:1] == [b"pmessage"]:
            for queue in self._queues:
                if push[1] in queue.patterns:
                    queue.add(push[3])
                    self._inbox.wake()
