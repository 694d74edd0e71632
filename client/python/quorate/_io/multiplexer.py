"""Runs many coroutines in one thread or task, so that an app needs no thread for each.

Invariant: these coroutines wait only through their multiplexer. Any other wait would block them
all, or would confuse the event loop.
"""

import math
import types
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from typing import Any, Protocol

from .._protocol.ports import clock
from .._protocol.request import Request
from .runtime import Event
from .transport import Transport

Work = Coroutine[Any, Any, None]


class Waits(Protocol):
    """How a coroutine waits: through its `Transport`, or through a `Multiplexer`."""

    def event(self) -> Event: ...

    async def send(self, request: Request, timeout: float) -> Any: ...


class _Event:
    def __init__(self, on_set: Callable[[_Event], None]) -> None:
        self.is_set = False
        self.deadline = math.inf
        self._on_set = on_set

    def set(self) -> None:
        self.is_set = True
        self._on_set(self)

    async def wait(self, deadline: float) -> None:
        self.deadline = deadline
        await _suspend(self)
        self.is_set = False


@types.coroutine
def _suspend(event: _Event) -> Generator[_Event]:
    yield event


class Multiplexer:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._runtime = transport.runtime
        self._wake = self._runtime.event()
        self._runnable: deque[Work] = deque()
        self._waiting: dict[_Event, Work] = {}
        self._timed: set[_Event] = set()
        self._is_closed = False

    def event(self) -> Event:
        return _Event(self._end_wait)

    async def send(self, request: Request, timeout: float) -> Any:
        event = self.event()
        self._transport.start(request, timeout, lambda _: event.set())
        try:
            await event.wait(math.inf)
        except GeneratorExit:
            self._transport.abandon(request)
            if request.undo and request.error is None:
                request.undo(request.reply)
            raise
        return request.result()

    def resume(self, work: Work) -> None:
        """Runs a coroutine in the caller until it waits. `run` does the rest."""
        try:
            event: _Event = work.send(None)
        except StopIteration:
            return
        with self._runtime.mutex:
            if not self._is_closed:
                self._waiting[event] = work
                if event.is_set:
                    self._end_wait(event)
                elif event.deadline < math.inf:
                    self._timed.add(event)
                    self._wake.set()
                return
        work.close()

    async def run(self) -> None:
        while not self._is_closed:
            with self._runtime.mutex:
                works, self._runnable = self._runnable, deque()
            for work in works:
                self.resume(work)
            await self._wake.wait(self._end_due_waits())

    def close(self) -> None:
        """Raises GeneratorExit in each coroutine that has not ended."""
        with self._runtime.mutex:
            self._is_closed = True
            works = [*self._runnable, *self._waiting.values()]
            self._runnable.clear()
            self._waiting.clear()
        self._wake.set()
        for work in works:
            work.close()

    def _end_due_waits(self) -> float:
        """Returns the next deadline."""
        with self._runtime.mutex:
            for event in self._due_waits(clock()):
                self._end_wait(event)
            return min((event.deadline for event in self._timed), default=math.inf)

    def _due_waits(self, now: float) -> list[_Event]:
        return [event for event in self._timed if event.deadline <= now]

    def _end_wait(self, event: _Event) -> None:
        with self._runtime.mutex:
            self._timed.discard(event)
            if work := self._waiting.pop(event, None):
                self._runnable.append(work)
                self._wake.set()
