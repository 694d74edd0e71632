"""The runtime of blocking code.

One thread at a time, the *driver*, waits for the sockets and handles their events. A caller becomes
the driver if there is none, so its reply needs no switch to another thread. Other callers sleep
until the driver has their reply or leaves. A background thread drives while nobody calls, for
renewals, pushes and PING. In the master of uWSGI, it exists only while something depends on it.
With gevent or eventlet it always drives, because a greenlet can be kept from running.

Subtlety: sockets are read only under the mutex, and never block. So a second driver, as in a
signal handler that makes a call, does no harm.
"""

import logging
import math
import select
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

from .._protocol.ports import Alarm, clock
from .._protocol.request import Request
from . import green
from .dial import Dialer
from .runtime import Runtime
from .wire import SocketWire

T = TypeVar("T")

# The background thread leaves the sockets to the callers for this time after each call.
_CALLERS_FIRST = 0.02
_YIELD_FOR = 0.001
# On Windows, Ctrl-C interrupts no wait, and its handler runs only afterwards.
_SLEEP_MAX = 0.25 if sys.platform == "win32" else 3600.0
_DRIVER_GONE_AFTER = 1.0


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that waits only through a `ThreadRuntime`."""
    try:
        work.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    work.close()
    raise RuntimeError("a coroutine of the blocking client has suspended")


class ThreadEvent:
    def __init__(self) -> None:
        self._silent = green.native_lock()
        self._silent.acquire()

    def set(self) -> None:
        """Takes no lock, so it is safe in a signal handler."""
        try:
            self._silent.release()
        except RuntimeError:
            pass  # It is set already.

    def block(self, deadline: float) -> None:
        while not self._silent.acquire(timeout=min(max(deadline - clock(), 0), _SLEEP_MAX)):
            if clock() >= deadline:
                return

    async def wait(self, deadline: float) -> None:
        self.block(deadline)


class GreenEvent(ThreadEvent):
    """Lets other greenlets run during the wait. Any thread may set it."""

    _wake: Callable[[], None] | None = None

    def set(self) -> None:
        super().set()
        if wake := self._wake:
            wake()

    def block(self, deadline: float) -> None:
        hub = green.hub()
        woken = hub.semaphore(0)
        self._wake = lambda: hub.post(woken.release)
        try:
            if self._silent.locked():
                woken.acquire(timeout=min(max(deadline - clock(), 0), _SLEEP_MAX))
            self._silent.acquire(blocking=False)
        finally:
            self._wake = None


if sys.platform == "win32":
    _select = green.original("select", "select")

    def _readable(reads: list[int], writes: list[int], timeout: float) -> list[int]:
        try:
            return list(_select(reads, writes, [], timeout)[0])
        except OSError:
            return []  # Another thread has closed a socket.

else:
    _poll = green.original("select", "poll")

    def _readable(reads: list[int], writes: list[int], timeout: float) -> list[int]:
        """Waits for any event. Unlike `select`, `poll` accepts descriptors above 1,023."""
        poll = _poll()
        for fd in reads:
            poll.register(fd, select.POLLIN | select.POLLOUT if fd in writes else select.POLLIN)
        return [fd for fd, events in poll.poll(timeout * 1000) if events != select.POLLOUT]


def _is_uwsgi_master() -> bool:
    """Its workers hang if a thread holds the GIL at their fork, or has asked for it."""
    uwsgi = sys.modules.get("uwsgi")
    return uwsgi is not None and hasattr(uwsgi, "worker_id") and uwsgi.worker_id() == 0


class ThreadRuntime(Runtime):
    def __init__(self, dialer: Dialer) -> None:
        super().__init__(dialer)
        self._alarms: dict[Alarm, None] = {}
        self._next_alarm = math.inf
        self._soon: deque[Callable[[], None]] = deque()
        self._driver: int | None = None
        self._is_polling = False
        self._polled_at = 0.0
        self._called_at = 0.0
        self._sleepers: dict[ThreadEvent, None] = {}
        self._background_event = ThreadEvent()
        self._is_dozing = False
        """The background thread sleeps until the driver, a caller with a long wait, leaves."""
        self._waker: tuple[socket.socket, socket.socket] | None = None
        self._has_thread = False
        self._is_closed = False

    def attend(self) -> None:
        if self._waker is None and not self._is_closed:
            self._waker = green.native_socketpair()
        if not self._needs_thread():
            self._background_event.set()
        elif not self._has_thread and not self._is_closed:
            green.start_native(self._drive_in_background, "quorate-io")
            self._has_thread = True
        if self.background_requests and self._driver is None:
            self._background_event.set()

    def _needs_thread(self) -> bool:
        return bool(self.background_requests or self.background_users) or not _is_uwsgi_master()

    def alarm(self, callback: Callable[[], None]) -> Alarm:
        alarm = Alarm(callback, self._alarm_changed)
        self._alarms[alarm] = None
        return alarm

    def drop_alarm(self, alarm: Alarm) -> None:
        self._alarms.pop(alarm, None)

    def event(self) -> ThreadEvent:
        return GreenEvent() if green.library() else ThreadEvent()

    async def wait(self, request: Request) -> None:
        if green.library() and not _is_uwsgi_master():
            self._wait_in_greenlet(request)
        else:
            self._wait_in_thread(request)

    def _wait_in_greenlet(self, request: Request) -> None:
        event = GreenEvent()
        request.wake = event.set
        # Also if the reply is there already: a loop of calls must let other greenlets run.
        if request.is_done:
            event.block(clock() + _YIELD_FOR)
        while not request.is_done and clock() < request.deadline:
            event.block(request.deadline)

    def _wait_in_thread(self, request: Request) -> None:
        me = threading.get_ident()
        event: ThreadEvent | None = None
        is_nested = self._driver == me

        def drive_or_sleep() -> None:
            nonlocal event
            while not request.is_done and clock() < request.deadline:
                with self.mutex:
                    if self._driver is None:
                        self._driver, self._polled_at = me, clock()
                    if self._driver == me:
                        request.wake = self._wake_driver
                    else:
                        event = event or ThreadEvent()
                        request.wake = event.set
                        self._sleepers[event] = None
                        # It asks the background thread to leave the next calls to their callers.
                        self._called_at = clock()
                if self._driver == me:
                    self._turn(request)
                elif event and not request.is_done:
                    event.block(request.deadline)

        try:
            drive_or_sleep()
        finally:
            with self.mutex:
                self._called_at = clock()
                if event:
                    self._sleepers.pop(event, None)
                self._step_down(me)
            if is_nested:
                self._send_wake_up()

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> Callable[[], object]:
        green.start_for_application(lambda: run(work), name)
        return lambda: None

    def task_id(self) -> int:
        return threading.get_ident()

    async def pause(self) -> None:
        if green.library():
            GreenEvent().block(clock() + _YIELD_FOR)

    async def park(self) -> None:
        while True:
            self.event().block(math.inf)

    def call_soon(self, callback: Callable[[], None]) -> bool:
        if self._is_closed or self.is_inherited:
            return False
        self._soon.append(callback)
        self._send_wake_up()
        self._background_event.set()
        return True

    def close(self) -> None:
        self._is_closed = True
        self._send_wake_up()
        self._background_event.set()
        if not self._has_thread:
            self._close_waker()

    def forget_after_fork(self) -> None:
        self._is_closed = True
        self._close_waker()
        super().forget_after_fork()

    def _close_waker(self) -> None:
        for end in self._waker or ():
            end.close()

    def _wire_changed(self, wire: SocketWire) -> None:
        if wire.is_closed:
            self._wires.pop(wire, None)
        else:
            self._wires[wire] = None
        self._wake_driver()

    def _alarm_changed(self, alarm: Alarm) -> None:
        if alarm.when < self._next_alarm:
            self._next_alarm = alarm.when
            self._wake_driver()

    def _wake_driver(self) -> None:
        if self._is_polling:
            self._is_polling = False
            self._polled_at = clock()
            self._send_wake_up()

    def _send_wake_up(self) -> None:
        try:
            if self._waker:
                self._waker[1].send(b"\0")
        except OSError:
            pass  # The buffer is full of wake-ups, or the client is closed.

    def _step_down(self, me: int) -> None:
        if self._driver == me:
            self._driver, self._is_polling = None, False
        if self._driver is None:
            if self._sleepers:
                event = next(iter(self._sleepers))
                event.set()
                # An interrupted caller may have left it here. One that still waits adds it again.
                self._sleepers.pop(event, None)
            elif self.background_requests or self._is_dozing:
                self._is_dozing = False
                self._background_event.set()

    def _drive_in_background(self) -> None:
        me = threading.get_ident()
        while not self._is_closed:
            with self.mutex:
                if not self._needs_thread():
                    self._has_thread = False
                    self._step_down(me)
                    return
                now = clock()
                is_needed = self.background_requests or now >= self._called_at + _CALLERS_FIRST
                # KeyboardInterrupt can hit a caller just before it steps down.
                is_gone = not self._is_polling and now > self._polled_at + _DRIVER_GONE_AFTER
                if not is_needed:
                    self._step_down(me)
                elif self._driver is None or is_gone:
                    self._driver = me
                self._is_dozing = bool(is_needed) and self._driver != me
            if self._driver != me:
                self._background_event.block(now + (_DRIVER_GONE_AFTER if is_needed else _CALLERS_FIRST))
                continue
            try:
                self._turn(None)
            except Exception:
                # Without this thread, no lock would be renewed.
                logging.getLogger("quorate").exception("cannot handle an event of the connection")
                self._background_event.block(now + _DRIVER_GONE_AFTER)
        with self.mutex:
            self._handle([])
            self._close_waker()

    def _turn(self, request: Request | None) -> None:
        """Waits once for the sockets, the next alarm or the deadline, and handles the events."""
        with self.mutex:
            if self._waker is None or self._is_closed or (request and request.is_done):
                return
            reads = [wire.fd for wire in self._wires]
            reads.append(self._waker[0].fileno())
            writes = self._descriptors_with_backlog()
            until = min(self._next_alarm, request.deadline) if request else self._next_alarm
            self._is_polling = True
        readable = _readable(reads, writes, 0 if self._soon else min(max(until - clock(), 0), _SLEEP_MAX))
        with self.mutex:
            self._is_polling = False
            self._polled_at = clock()
            try:
                if reads[-1] in readable:
                    self._drain_waker(self._waker[0])
                self._handle(readable)
            except BaseException:
                for alarm in self._alarms:
                    alarm.when = self._next_alarm = 0
                self.on_interrupt()
                raise

    def _descriptors_with_backlog(self) -> list[int]:
        return [wire.fd for wire in self._wires if wire.backlog]

    @staticmethod
    def _drain_waker(end: socket.socket) -> None:
        try:
            end.recv(4096)
        except OSError:
            pass  # Another driver was first.

    def _handle(self, readable: list[int]) -> None:
        for wire in list(self._wires):
            if wire.fd in readable:
                wire.on_readable()
            if wire.backlog:
                wire.on_writable()
        while self._soon:
            self._soon.popleft()()
        if self._polled_at >= self._next_alarm and not self._is_closed:
            for alarm in list(self._alarms):
                if alarm.when <= self._polled_at:
                    alarm.fire()
            self._next_alarm = min((alarm.when for alarm in self._alarms), default=math.inf)
