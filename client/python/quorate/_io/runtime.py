"""What blocking and asyncio code do differently: waiting, and running things in the background.

All other code is written once, as coroutines that wait only through a `Runtime`. With threads,
these waits block and never suspend, so a blocking call runs its coroutine in a single step.

Invariant: the state of a client is changed only under `Runtime.mutex`, and no coroutine waits
while it holds the mutex. Alarms, wires and `call_soon` run their callbacks under it.

Invariant: a forked child never uses the sockets of its parent. Servers such as uWSGI fork without
Python's hooks, so each use of the mutex compares the process id.
"""

import asyncio
import os
import socket
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from .._errors import Error, UnavailableError
from .._protocol.ports import Alarm, Receiver
from .._protocol.request import Request
from .._protocol.url import Address
from . import green
from .dial import Dialer
from .mutex import new_mutex
from .wire import SocketWire


def is_cancellation(error: BaseException) -> bool:
    """True for the exceptions with which asyncio, gevent and eventlet end a call from outside."""
    return isinstance(error, asyncio.CancelledError) or green.is_timeout(error)


class Event(Protocol):
    """Wakes one waiter. If nobody waits, `set` ends the next wait."""

    def set(self) -> None: ...

    async def wait(self, deadline: float) -> None: ...


class Runtime(ABC):
    # eventlet's patch replaces each RLock in a `__dict__` with one that threads cannot share.
    __slots__ = ("__dict__", "__weakref__", "_mutex")

    def __init__(self, dialer: Dialer) -> None:
        self.background_requests = 0
        """The number of requests whose replies no caller waits for."""
        self.background_users = 0
        """The number of leases, workers and consumers. They need I/O while nobody calls."""
        self.is_consumer = False
        """The connection has fetched messages. They end with it, so PING must keep it in use."""
        self.on_interrupt: Callable[[], None] = lambda: None
        """Called after an exception, such as KeyboardInterrupt, has ended a callback halfway."""
        self.on_fork: Callable[[], None] = lambda: None
        """Called in a forked child, before it gets the mutex."""
        self._dialer = dialer
        self._wires: dict[SocketWire, None] = {}
        self._dial_thread: threading.Thread | None = None
        """The last one that has delivered its result, and so is about to end."""
        self._mutex = new_mutex()
        self._creator_pid = self._mutex_pid = os.getpid()

    @property
    def is_inherited(self) -> bool:
        return self._creator_pid != os.getpid()

    def is_usable_here(self) -> bool:
        """Whether the calling thread may set alarms and wait for events."""
        return not self.is_inherited

    def is_left_behind(self) -> bool:
        """True if the caller runs in a new event loop, and the one of this runtime is over."""
        return False

    def may_outlast_calls(self) -> bool:
        """False if no optional work may go on after a call, because C code is about to fork."""
        return True

    @property
    def mutex(self) -> threading.RLock:
        if self._mutex_pid != os.getpid():
            self.forget_after_fork()
        return self._mutex

    def dial(self, address: Address, turn: int, receiver: Receiver) -> SocketWire:
        wire = SocketWire(receiver, self._wire_changed)

        def deliver(result: socket.socket | Error) -> None:
            if not self.call_soon(lambda: wire.dialed(result)) and not isinstance(result, Error):
                result.close()

        def open_and_deliver() -> None:
            result = self._dialer.open(address, turn)
            if not green.library():
                self._dial_thread = threading.current_thread()
            deliver(result)

        # Resolving a name has no time limit, so it must not block a caller.
        try:
            green.start_native(open_and_deliver, "quorate-dial")
        except RuntimeError as error:
            deliver(UnavailableError(str(error)))
        return wire

    def forget_after_fork(self) -> None:
        """Closes the child's copies of the sockets, and tells the nodes nothing."""
        for wire in self._wires:
            wire.close_descriptor()
        self.on_fork()
        # A thread that did not survive the fork may hold the old mutex.
        self._mutex = new_mutex()
        self._mutex_pid = os.getpid()

    def watch_while(self, condition: Callable[[], bool]) -> None:  # noqa: B027
        """Keeps reading the sockets while this holds, also if the client is idle."""

    def let_threads_rest(self) -> None:  # noqa: B027
        """If the client is idle or closed, waits until none of its threads needs the GIL."""

    @abstractmethod
    def attend(self) -> None:
        """Makes sure that I/O goes on. It is called before each request is submitted."""

    @abstractmethod
    def alarm(self, callback: Callable[[], None]) -> Alarm: ...

    @abstractmethod
    def drop_alarm(self, alarm: Alarm) -> None: ...

    @abstractmethod
    def event(self) -> Event: ...

    @abstractmethod
    async def wait(self, request: Request) -> None:
        """Returns when the request is done, or at its deadline."""

    @abstractmethod
    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> Callable[[], object]:
        """Runs `work` concurrently. Returns a function that cancels it, if that is possible."""

    @abstractmethod
    def task_id(self) -> int:
        """Names the running task or thread."""

    @abstractmethod
    async def pause(self) -> None:
        """Lets the other tasks or greenlets have a turn."""

    @abstractmethod
    async def park(self) -> None:
        """Never returns, and raises nothing that the caller could catch. No exit waits for it."""

    @abstractmethod
    def call_soon(self, callback: Callable[[], None]) -> bool:
        """Is safe in any thread, signal handler and finalizer. Returns False after `close`."""

    @abstractmethod
    def close(self) -> None: ...

    @abstractmethod
    def _wire_changed(self, wire: SocketWire) -> None: ...
