"""Keeps the client's I/O in threads of the system when gevent or eventlet has patched Python.

Their threads are greenlets, which one *hub* runs in turn. A job that computes would stop the
renewal of all leases. So only callers and handlers are greenlets.

Invariant: a thread of `start_native` uses no patched lock or socket, and runs no code of the
application. It passes such work to the hub.
"""

import _socket
import logging
import os
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable
from importlib import import_module
from typing import Any, cast

Work = Callable[[], object]

log = logging.getLogger("quorate")


def library() -> str | None:
    """The answer can change: gunicorn patches after it has loaded the application."""
    for module in (socket.socket.__module__, threading.get_ident.__module__):
        if module.startswith(("gevent.", "eventlet.")):
            return module.partition(".")[0]
    return None


def is_timeout(error: BaseException) -> bool:
    modules = (sys.modules.get("gevent"), sys.modules.get("eventlet"))
    return any(module and isinstance(error, module.Timeout) for module in modules)


def original(module: str, name: str) -> Any:
    if library() == "eventlet":
        return getattr(import_module("eventlet.patcher").original(module), name)
    if monkey := sys.modules.get("gevent.monkey"):
        return monkey.get_original(module, name)
    return getattr(import_module(module), name)


native_lock: Callable[[], threading.Lock] = original("_thread", "allocate_lock")
native_rlock: Callable[[], threading.RLock] = original("_thread", "RLock")
_start_thread = original("_thread", "start_new_thread")
_this_thread = original("_thread", "_local")()


def is_main_thread() -> bool:
    if threading.current_thread() is threading.main_thread():
        return True
    if library() == "eventlet":
        # It gives the main thread a second object.
        is_first_greenlet = import_module("greenlet").getcurrent().parent is None
        return is_first_greenlet and original("_thread", "get_ident")() == threading.main_thread().ident
    return False


def native_sockets() -> Any:
    """Returns a module with `socket` and `getaddrinfo`."""
    return _socket if library() else socket


def native_socketpair() -> tuple[socket.socket, socket.socket]:
    """Neither end blocks."""
    first, second = (native_sockets().socket(fileno=end.detach()) for end in socket.socketpair())
    first.setblocking(False)
    second.setblocking(False)
    return first, second


class _GeventHub:
    def __init__(self) -> None:
        gevent = import_module("gevent")
        self.pid = os.getpid()
        self.semaphore = import_module("gevent.lock").Semaphore
        self.spawn = gevent.spawn
        self.post = gevent.get_hub().loop.run_callback_threadsafe


class _EventletHub:
    """eventlet has no call for other threads, so a greenlet waits for a socket."""

    def __init__(self) -> None:
        eventlet = import_module("eventlet")
        self.pid = os.getpid()
        self.semaphore = eventlet.Semaphore
        self.spawn = eventlet.spawn_n
        self._posted: deque[Work] = deque()
        self._reader, self._writer = native_socketpair()
        self.spawn(self._serve)

    def post(self, work: Work) -> None:
        self._posted.append(work)
        try:
            self._writer.send(b"\0")
        except BlockingIOError:
            pass  # The buffer is full of wake-ups.

    def _run_posted(self) -> None:
        wait = import_module("eventlet.hubs").trampoline
        # Greenlets survive a fork, and the wake-ups belong to the parent.
        while self.pid == os.getpid():
            while self._posted:
                self._posted.popleft()()
            try:
                self._reader.recv(4096)
            except BlockingIOError:
                wait(self._reader.fileno(), read=True)

    def _serve(self) -> None:
        try:
            self._run_posted()
        except KeyboardInterrupt, SystemExit:
            # A signal handler raises in any greenlet, and the program's last calls need this one.
            self.spawn(self._serve)
            raise


def hub() -> _GeventHub | _EventletHub:
    """Returns the hub of this thread; in a thread of `start_native`, that of its creator.

    Any thread may call its `post`, with work that does not wait.
    """
    if not hasattr(_this_thread, "hub") or _this_thread.hub.pid != os.getpid():
        _this_thread.hub = _GeventHub() if library() == "gevent" else _EventletHub()
    return cast(_GeventHub | _EventletHub, _this_thread.hub)


def start_native(work: Work, name: str) -> threading.Thread | None:
    if not library():
        thread = threading.Thread(target=work, name=name, daemon=True)
        thread.start()
        return thread
    creators_hub = hub()

    def run() -> None:
        _this_thread.hub, _this_thread.is_native = creators_hub, True
        work()

    log.addFilter(_log_in_hub)
    _start_thread(run, ())
    return None


def start_for_application(work: Work, name: str) -> None:
    """Starts the application's kind of thread. No other greenlet runs during this call."""
    start = threading.Thread(target=work, name=name, daemon=True).start
    if library():
        _spawn(start)
    else:
        start()


def _spawn(work: Work) -> None:
    target = hub()
    target.post(lambda: target.spawn(work))


def _log_in_hub(record: logging.LogRecord) -> bool:
    """The handlers of a logger have patched locks, and perhaps sockets."""
    if hasattr(_this_thread, "is_native"):
        _spawn(lambda: log.callHandlers(record))
        return False
    return True
