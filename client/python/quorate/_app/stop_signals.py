"""Lets SIGTERM and Ctrl-C stop all workers of the process, unless the application handles them.

A second signal has its usual effect. The exception is a SIGTERM within a second of the first:
systemd signals all processes of a service, and a launcher such as `uv run` also forwards its copy.
"""

import inspect
import math
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from .._io.green import is_main_thread
from .._protocol.ports import clock

_DEFAULTS: dict[int, Any] = {
    signal.SIGTERM: signal.SIG_DFL,
    signal.SIGINT: signal.default_int_handler,
}
_COPY_ARRIVES_WITHIN = 1.0

_stops: list[Callable[[], None]] = []
_in_main_thread: list[Callable[[], None]] = []
_replaced = dict(_DEFAULTS)
_signalled_at: float | None = None
"""The time of the first signal since a worker has started in the main thread."""
_pid = os.getpid()


@contextmanager
def stopping_on_signals(stop: Callable[[], None]) -> Iterator[None]:
    if _pid != os.getpid():
        _after_fork()
    # Only the main thread may set handlers.
    is_main = is_main_thread()
    lists = [_stops, _in_main_thread] if is_main else [_stops]
    for stops in lists:
        stops.append(stop)
    try:
        if is_main:
            _install()
        yield
    finally:
        for stops in lists:
            if stop in stops:
                stops.remove(stop)
        if is_main and not _in_main_thread:
            _restore()


def restore_after_signal() -> None:
    """With the default action back, a later SIGTERM also ends a main thread that hangs in C."""
    if _signalled_at is not None and is_main_thread():
        _restore()


def _on_signal(number: int, frame: object) -> None:
    global _signalled_at
    if _pid != os.getpid():
        _after_fork()
        signal.raise_signal(number)
        return
    is_first = _signalled_at is None and bool(_in_main_thread)
    if is_first:
        _signalled_at = clock()
    elif not _may_be_copy(number) and _behind_agent(signal.getsignal(number)) is _on_signal:
        signal.signal(number, _replaced[number])
        signal.raise_signal(number)
        return
    _restore()
    for stop in list(_stops):
        stop()


def _may_be_copy(number: int) -> bool:
    since = math.inf if _signalled_at is None else clock() - _signalled_at
    return number == signal.SIGTERM and since < _COPY_ARRIVES_WITHIN


def _behind_agent(handler: Any) -> Any:
    """Returns the handler that Datadog's agent has wrapped, or SIG_DFL if it ends the process.

    The agent also sends its traces at a normal exit, so a worker may replace its handlers.
    """
    while inspect.isfunction(handler) and str(handler.__module__).startswith("ddtrace."):
        handler = inspect.getclosurevars(handler).nonlocals.get("old_signal")
        if handler is None:
            return signal.SIG_DFL
    return handler


def _install() -> None:
    global _signalled_at
    _signalled_at = None
    for number, default in _DEFAULTS.items():
        handler = signal.getsignal(number)
        if _behind_agent(handler) == default:
            _replaced[number] = handler
            signal.signal(number, _on_signal)


def _restore() -> None:
    """The copy of a signal can also arrive after the run, while the program cleans up."""
    for number, handler in _replaced.items():
        if signal.getsignal(number) is _on_signal and not _may_be_copy(number):
            signal.signal(number, handler)


def _after_fork() -> None:
    """A process that a handler forks, as `multiprocessing` does, must still end on SIGTERM."""
    global _pid, _signalled_at
    _pid, _signalled_at = os.getpid(), None
    _stops.clear()
    _in_main_thread.clear()
    if is_main_thread():
        _restore()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
