"""What the protocol logic needs from the code that does I/O, and the clock of all deadlines."""

import functools
import math
import sys
import time
from collections.abc import Callable
from typing import Protocol

from .._errors import Error
from .url import Address

if sys.platform == "linux":
    # Unlike `time.monotonic`, this goes on while the machine is suspended, as leases do.
    clock: Callable[[], float] = functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "darwin":
    # On macOS, this is the clock that goes on.
    clock: Callable[[], float] = functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC_RAW)
else:
    clock = time.monotonic


class Wire(Protocol):
    """A connection to a node. No method calls the `Receiver`."""

    @property
    def backlog(self) -> int:
        """The number of written bytes that the socket has not taken yet."""

    def write(self, data: bytes) -> None: ...

    def discard_unsent(self) -> None:
        """Makes `close` reset the connection, so that no abandoned request acts later."""

    def close(self) -> None: ...


class Receiver(Protocol):
    """Gets the events of a `Wire` until that is closed."""

    def wire_opened(self) -> None: ...

    def wire_received(self, data: bytes) -> None: ...

    def wire_progressed(self) -> None:
        """The backlog has shrunk."""

    def wire_failed(self, error: Error) -> None: ...


class Alarm:
    """Calls a function at the earliest of the times that were set since its last call."""

    def __init__(self, callback: Callable[[], None], on_change: Callable[[Alarm], None]) -> None:
        self.when = math.inf
        self._callback = callback
        self._on_change = on_change

    def set(self, when: float) -> None:
        if when < self.when:
            self.when = when
            self._on_change(self)

    def fire(self) -> None:
        self.when = math.inf
        self._callback()


class Host(Protocol):
    def dial(self, address: Address, turn: int, receiver: Receiver) -> Wire:
        """Begins to connect. If the host has several IP addresses, `turn` selects the first."""

    def alarm(self, callback: Callable[[], None]) -> Alarm: ...
