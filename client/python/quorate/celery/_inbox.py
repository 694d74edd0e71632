"""Passes what arrives in the client's background thread to the thread that runs the consumers.

A socket is readable while there is something to do, so Celery's event loop can wait for it.
The inbox and its sources change only under the mutex of its client. Consumers run without it.
"""

import copy
import selectors
import threading
from collections import deque
from collections.abc import Callable
from typing import Protocol

from .._errors import Error
from .._io.green import native_socketpair
from .._protocol.ports import clock
from ._settings import Settings


class Source(Protocol):
    """Messages for consumers. The inbox calls these methods with the mutex."""

    def is_ready(self) -> bool: ...

    def take(self) -> Callable[[], object]:
        """Returns the call that gives the next message to its consumer."""

    def refill(self) -> None: ...


class Inbox:
    """It has a client of its own, because subscriptions belong to a connection."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.sources: deque[Source] = deque()
        self.is_in_event_loop = False
        """An event loop calls `refill` before each of its waits."""
        self._client = settings.new_client()
        self.transport = self._client._inner._core.transport
        self.transport.runtime.background_users += 1
        self.keeper = self._client._inner._core.keeper
        self._error: Error | None = None
        self._is_awake = False
        self._reader, self._writer = native_socketpair()
        self._reader.setblocking(True)

    @property
    def mutex(self) -> threading.RLock:
        return self.transport.runtime.mutex

    @property
    def is_inherited(self) -> bool:
        """True in a forked child. The messages and the socket then belong to the parent."""
        return self.transport.runtime.is_inherited

    def fileno(self) -> int:
        return self._reader.fileno()

    def wake(self) -> None:
        """Wakes the consumers' thread. It needs the mutex."""
        if not self._is_awake and not self.transport.is_closed:
            self._is_awake = True
            self._writer.send(b"\0")

    def fail(self, error: Error) -> None:
        """Raises an error that needs a person in the consumers' thread. It needs the mutex."""
        self._error = copy.copy(error)
        self.wake()

    def refill(self) -> None:
        with self.mutex:
            for source in self.sources:
                source.refill()
            if self._has_message():
                self.wake()

    def _has_message(self) -> bool:
        return any(source.is_ready() for source in self.sources)

    def dispatch(self) -> bool:
        """Gives one message to its consumer. Returns False if there was none.

        The solo pool runs the task in this call. Its answer, and a request to stop, come before
        the next message.
        """
        if self.is_inherited:
            return False
        with self.mutex:
            error, self._error = self._error, None
            if error:
                raise error
            deliver = self._take()
            if self._is_awake and not self._has_message():
                self._is_awake = False
                self._reader.recv(1)
        if deliver:
            deliver()
        return deliver is not None

    def drain(self, timeout: float | None) -> None:
        """Waits until `dispatch` has a message. kombu expects TimeoutError after `timeout`."""
        until = None if timeout is None else clock() + timeout
        self.refill()
        while not self.dispatch():
            self.refill()
            with selectors.DefaultSelector() as selector:
                selector.register(self._reader, selectors.EVENT_READ)
                if not selector.select(None if until is None else max(until - clock(), 0)):
                    raise TimeoutError("timed out")

    def close(self) -> None:
        self._client.close()
        # The client's finalizer keeps its callbacks, and so this inbox, until the client is gone.
        del self._client
        self._reader.close()
        self._writer.close()

    def _take(self) -> Callable[[], object] | None:
        for _ in range(len(self.sources)):
            self.sources.rotate()
            if self.sources[0].is_ready():
                return self.sources[0].take()
        return None
