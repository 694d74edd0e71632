"""Lets SIGTERM and Ctrl-C stop all workers of the process, unless the application handles them."""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from .._io.green import is_main_thread

_DEFAULTS: dict[signal.Signals, Any] = {
    signal.SIGTERM: signal.SIG_DFL,
    signal.SIGINT: signal.default_int_handler,
}

_stops: list[Callable[[], None]] = []
_in_main_thread: list[Callable[[], None]] = []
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


def _on_signal(number: int, frame: object) -> None:
    if _pid != os.getpid():
        _after_fork()
        signal.raise_signal(number)
        return
    # A second signal has its usual effect.
    _restore()
    for stop in list(_stops):
        stop()


def _install() -> None:
    for number, default in _DEFAULTS.items():
        if signal.getsignal(number) == default:
            signal.signal(number, _on_signal)


def _restore() -> None:
    for number, default in _DEFAULTS.items():
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, default)


def _after_fork() -> None:
    """A process that a handler forks, as `multiprocessing` does, must still end on SIGTERM."""
    global _pid
    _pid = os.getpid()
    _stops.clear()
    _in_main_thread.clear()
    if is_main_thread():
        _restore()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
