"""The runtime of asyncio code. It belongs to the event loop that uses it first."""

import asyncio
import contextlib
import importlib
import math
from asyncio.proactor_events import BaseProactorEventLoop
from collections.abc import Callable, Coroutine
from typing import Any

from .._errors import UsageError
from .._protocol.ports import Alarm, clock
from .._protocol.request import Request
from .dial import Dialer
from .runtime import Runtime
from .wire import SocketWire

_PARKED_FOR = 1.0


def keep_for_ever(owner: object) -> None:
    """Leaks a coroutine that catches every exception in a loop, or the task that has it.

    Its finalizer would raise GeneratorExit in it, at the latest when the interpreter exits. Without
    an event loop, each `await` then fails at once, and the loop would never end.
    """
    with contextlib.suppress(ImportError, AttributeError):
        ctypes = importlib.import_module("ctypes")
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(owner))


class LoopEvent:
    def __init__(self) -> None:
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        self._is_set = True
        if self._waiter is not None and not self._waiter.done():
            try:
                self._waiter.set_result(None)
            except RuntimeError:
                pass  # The loop was closed while a task waited.

    async def wait(self, deadline: float) -> None:
        if not self._is_set:
            loop = asyncio.get_running_loop()
            self._waiter = loop.create_future()
            timer = loop.call_later(deadline - clock(), self.set) if deadline < math.inf else None
            try:
                await self._waiter
            finally:
                if timer:
                    timer.cancel()
        self._is_set = False


class _Never(asyncio.Future[None]):
    def cancel(self, msg: object = None) -> bool:
        return False


class LoopRuntime(Runtime):
    def __init__(self, dialer: Dialer) -> None:
        super().__init__(dialer)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._timers: dict[Alarm, asyncio.TimerHandle] = {}
        # The loop has only weak references to its tasks.
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_closed = False

    def is_usable_here(self) -> bool:
        return asyncio._get_running_loop() is self._loop

    def is_left_behind(self) -> bool:
        loop = self._loop
        if loop is None or (loop.is_running() and not self._is_closed):
            return False
        # A loop that only pauses may go on with its locks and workers.
        is_over = self._is_closed or loop.is_closed() or not self.background_users
        return is_over and asyncio._get_running_loop() not in (None, loop)

    def attend(self) -> None:
        loop = asyncio.get_running_loop()
        if self._loop is None:
            if isinstance(loop, BaseProactorEventLoop):
                raise UsageError(
                    "AsyncClient needs add_reader, which the default event loop of Windows lacks; "
                    "use asyncio.SelectorEventLoop"
                )
            self._loop = loop
        elif self._loop is not loop:
            raise UsageError("this AsyncClient is in use in another event loop; create one for each loop")

    def alarm(self, callback: Callable[[], None]) -> Alarm:
        return Alarm(callback, self._alarm_changed)

    def drop_alarm(self, alarm: Alarm) -> None:
        if timer := self._timers.pop(alarm, None):
            timer.cancel()

    def event(self) -> LoopEvent:
        return LoopEvent()

    async def wait(self, request: Request) -> None:
        event = LoopEvent()
        request.wake = event.set
        if request.is_done:
            # A loop that repeats a failing call must not starve the other tasks.
            await asyncio.sleep(0)
        while not request.is_done and clock() < request.deadline:
            await event.wait(request.deadline)

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> Callable[[], object]:
        task = asyncio.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task.cancel

    def task_id(self) -> int:
        return id(asyncio._get_running_loop() and asyncio.current_task())

    async def pause(self) -> None:
        await asyncio.sleep(0)

    async def park(self) -> None:
        # `asyncio.run` waits for each task, and `Task.cancel` only raises an exception in it. The
        # method of the base class marks the task as cancelled without resuming it. The delay
        # slows down a loop that would start the next task.
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task
        keep_for_ever(task)
        loop.call_later(_PARKED_FOR, asyncio.Future.cancel, task)
        await _Never(loop=loop)

    def call_soon(self, callback: Callable[[], None]) -> bool:
        if self._loop is None or self._is_closed or self.is_inherited:
            return False
        try:
            self._loop.call_soon_threadsafe(self._run, callback)
        except RuntimeError:
            return False  # The loop is closed.
        return True

    def close(self) -> None:
        self._loop = self._loop or asyncio._get_running_loop()
        self._is_closed = True
        for alarm in list(self._timers):
            self.drop_alarm(alarm)

    def forget_after_fork(self) -> None:
        # The selector of the loop is shared with the parent, so nothing is removed from it.
        self._is_closed = True
        super().forget_after_fork()

    def _run(self, callback: Callable[[], None]) -> None:
        if self.is_inherited:
            return
        with self.mutex:
            try:
                callback()
            except BaseException:
                self.on_interrupt()
                raise

    def _alarm_changed(self, alarm: Alarm) -> None:
        self.drop_alarm(alarm)
        if self._loop and not self._is_closed and not self._loop.is_closed():
            self._timers[alarm] = self._loop.call_later(alarm.when - clock(), self._run, alarm.fire)

    def _wire_changed(self, wire: SocketWire) -> None:
        if self._loop is None or self._loop.is_closed() or wire.fd < 0:
            return
        if wire.backlog and not wire.is_closed:
            self._loop.add_writer(wire.fd, self._run, wire.on_writable)
        else:
            self._loop.remove_writer(wire.fd)
        if wire.is_closed:
            self._wires.pop(wire, None)
            self._loop.remove_reader(wire.fd)
        elif wire not in self._wires:
            self._wires[wire] = None
            self._loop.add_reader(wire.fd, self._run, wire.on_readable)
