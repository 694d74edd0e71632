"""A reentrant mutex that the exception of a signal handler cannot leave taken.

CPython can skip the exit of a `with` block in two ways:

- 3.14 runs signal handlers after an `__enter__` that is written in C, before the block begins
  (CPython issue 148874). It does not do so after one that is written in Python.
- In 3.13 and 3.14, the jump back of some loops lies outside of their `with` or `try` block. Such a
  loop needs a function of its own. tests/test_signals.py finds them.

CPython hands a released lock to a thread that sleeps, and nobody can use the lock until that thread
runs. On a busy machine, hundreds of threads then wait in a line that never ends, and a renewal
waits seconds for each of its steps. So the line is at a second lock, and a thread that runs can
pass it whenever the mutex is free.
"""

import threading
from typing import Any

from . import green

_NativeRLock: Any = green.native_rlock


class _GuardedRLock(_NativeRLock):  # type: ignore[misc]
    """`__exit__` stays in C, because a signal handler can raise before a first line of Python."""

    def __init__(self) -> None:
        self._line = green.native_lock()

    def __enter__(self) -> None:
        depth = self._recursion_count()
        try:
            if not self.acquire(False):
                self._wait()
        except BaseException:
            if self._recursion_count() > depth:
                self.release()
            raise

    def _wait(self) -> None:
        # A signal handler, which runs only in the main thread, must not hold up the line.
        if green.is_main_thread():
            self.acquire()
        else:
            with self._line:
                self.acquire()


def new_mutex() -> threading.RLock:
    return _GuardedRLock()
