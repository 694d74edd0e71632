"""The runtime of blocking code.

One thread at a time, the *driver*, waits for the sockets and handles their events. A caller becomes
the driver if there is none, so its reply needs no switch to another thread. Other callers sleep
until the driver has their reply or leaves. A background thread drives while nobody calls, if
a lease, a request or a consumer needs that. With gevent or eventlet it always drives, because a
greenlet can be kept from running.

Invariant: when a call leaves the client idle, it returns only after the background thread has
*parked*, which is to block without a timeout. If C code forks while a thread waits for the GIL, the
child hangs. So an idle client reads nothing, and sends no PING.

Subtlety: sockets are read only under the mutex, and never block. So a second driver, as in a
signal handler that makes a call, does no harm.
"""

import logging
import math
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
from .thread_waits import GreenEvent, ThreadEvent, sleep_time, wait_readable
from .wire import SocketWire

T = TypeVar("T")

# The background thread leaves the sockets to the callers for this time after each call.
_CALLERS_FIRST = 0.02
_YIELD_FOR = 0.001
_DRIVER_GONE_AFTER = 1.0
_PARKS_WITHIN = 5.0


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that waits only through a `ThreadRuntime`."""
    try:
        work.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    work.close()
    raise RuntimeError("a coroutine of the blocking client has suspended")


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
        self._thread: threading.Thread | None = None
        """With gevent or eventlet, there is no such object."""
        self._is_parked = False
        """Only the background thread changes this, so that no signal can leave it wrong."""
        self._was_woken = False
        """Since it has parked."""
        self._must_watch: Callable[[], bool] | None = None
        self._waiting_for_park: list[ThreadEvent] = []
        self._is_closed = False

    def attend(self) -> None:
        if self._waker is None and not self._is_closed:
            self._waker = green.native_socketpair()
        is_needed = self._needs_background()
        if not self._has_thread and not self._is_closed and (is_needed or not _is_uwsgi_master()):
            self._thread = green.start_native(self._drive_in_background, "quorate-io")
            self._has_thread = True
        if is_needed == self._is_parked or (self.background_requests and self._driver is None):
            self._wake_background()
        if not is_needed and self._driver is None and clock() > self._polled_at + _CALLERS_FIRST:
            self._catch_up()

    def may_outlast_calls(self) -> bool:
        return not _is_uwsgi_master()

    def watch_while(self, condition: Callable[[], bool]) -> None:
        self._must_watch = condition
        self._wake_background()

    def _needs_background(self) -> bool:
        if self.background_requests or self.background_users or self._soon or self._must_watch:
            return True
        return (self.is_consumer or green.library() is not None) and not _is_uwsgi_master()

    def _wake_background(self) -> None:
        self._was_woken = True
        self._background_event.set()

    def _catch_up(self) -> None:
        """Reads what has come during an idle time, so that no request goes to a closed socket."""
        if self._wires:
            self._driver = me = threading.get_ident()
            try:
                self._handle_safely(wait_readable([wire.fd for wire in self._wires], [], 0))
            finally:
                self._step_down(me)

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
            patience = _DRIVER_GONE_AFTER
            while not request.is_done and clock() < request.deadline:
                with self.mutex:
                    if self._driver is None or self._is_driver_gone():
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
                    event.block(min(request.deadline, clock() + patience))
                    patience *= 2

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
        if self._dial_thread or not (self.background_users or self._is_at_rest()):
            self.let_threads_rest()

    def _is_at_rest(self) -> bool:
        return not self._has_thread or (self._is_parked and not self._was_woken)

    def _is_driver_gone(self) -> bool:
        """KeyboardInterrupt can hit a caller just before it steps down."""
        return not self._is_polling and clock() > self._polled_at + _DRIVER_GONE_AFTER

    def let_threads_rest(self) -> None:
        if green.library() or sys.is_finalizing() or self._thread is threading.current_thread():
            return
        # A signal handler may call while its thread has the mutex, which the others need to go on.
        if cast(Any, self.mutex)._is_owned():
            return
        dialing, self._dial_thread = self._dial_thread, None
        if dialing:
            dialing.join(_PARKS_WITHIN)
        if self._is_closed and self._thread and not self.is_inherited:
            self._thread.join(_PARKS_WITHIN)
        elif not self._is_closed and not self._needs_background():
            self._wait_for_park()

    def _wait_for_park(self) -> None:
        with self.mutex:
            if self._is_at_rest():
                return
            self._waiting_for_park.append(parked := ThreadEvent())
            self._wake_background()
            # `_wake_driver` would miss a thread that is about to poll.
            self._send_wake_up()
            thread = self._thread
        parked.block(clock() + _PARKS_WITHIN)
        with self.mutex:
            is_ending = not self._has_thread
        if thread and is_ending:
            thread.join(_PARKS_WITHIN)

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
        self._wake_background()
        return True

    def close(self) -> None:
        self._is_closed = True
        self._send_wake_up()
        self._wake_background()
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
            elif self.background_requests or self._is_dozing or (self._is_parked and self.is_consumer):
                self._is_dozing = False
                self._wake_background()

    def _drive_in_background(self) -> None:
        me = threading.get_ident()
        while not self._is_closed:
            with self.mutex:
                now, is_parked = clock(), self._park_if_idle(me)
                has_turn = self.background_requests or now >= self._called_at + _CALLERS_FIRST
                if not is_parked and not has_turn:
                    self._step_down(me)
                elif not is_parked and (self._driver is None or self._is_driver_gone()):
                    self._driver, self._polled_at = me, now
                self._is_dozing = bool(has_turn) and not is_parked and self._driver != me
                self._release_waiting_for_park()
                if is_parked and _is_uwsgi_master():
                    # The master forks again and again, so it keeps no thread that it does not need.
                    self._has_thread = self._is_parked = False
                    return
            if is_parked:
                self._background_event.block_without_timeout()
            elif self._driver != me and _is_uwsgi_master():
                # CPython lists the waiters of all locks, on their stacks. A worker would inherit
                # such an entry without its thread, and crash at the release of another lock.
                wait_readable([], [], _CALLERS_FIRST)
            elif self._driver != me:
                self._background_event.block(now + (_DRIVER_GONE_AFTER if has_turn else _CALLERS_FIRST))
            else:
                self._turn_in_background()
        with self.mutex:
            self._handle([])
            self._close_waker()
            self._has_thread = False
            self._release_waiting_for_park()

    def _park_if_idle(self, me: int) -> bool:
        self._is_parked = False
        if self._must_watch and not self._must_watch():
            self._must_watch = None
        if self._needs_background():
            return False
        self._is_dozing = False
        self._step_down(me)
        self._was_woken = False
        self._background_event.clear()
        # `call_soon` and `close` take no mutex, so `clear` may have removed their wake-up.
        self._is_parked = not (self._soon or self._is_closed)
        return self._is_parked

    def _release_waiting_for_park(self) -> None:
        while self._waiting_for_park:
            self._waiting_for_park.pop().set()

    def _turn_in_background(self) -> None:
        try:
            self._turn(None)
        except Exception:
            # Without this thread, no lock would be renewed.
            logging.getLogger("quorate").exception("cannot handle an event of the connection")
            self._background_event.block(clock() + _DRIVER_GONE_AFTER)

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
        readable = wait_readable(reads, writes, 0 if self._soon else sleep_time(until))
        with self.mutex:
            self._is_polling = False
            if reads[-1] in readable:
                self._drain_waker(self._waker[0])
            self._handle_safely(readable)

    def _handle_safely(self, readable: list[int]) -> None:
        self._polled_at = clock()
        try:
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
