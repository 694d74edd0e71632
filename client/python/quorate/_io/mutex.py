"""A reentrant mutex that the exception of a signal handler cannot leave taken.

CPython can skip the exit of a `with` block in two ways:

- 3.14 runs signal handlers after an `__enter__` that is written in C, before the block begins
  (CPython issue 148874). It does not do so after one that is written in Python.
- In 3.13 and 3.14, the jump back of some loops lies outside of their `with` or `try` block. Such a
  loop needs a function of its own. tests/test_signals.py finds them.
"""

import sys
import threading
from typing import Any

from . import green

_NativeRLock: Any = green.native_rlock


class _GuardedRLock(_NativeRLock):  # type: ignore[misc]
    """`__exit__` stays in C, because a signal handler can raise before a first line of Python."""

    def __enter__(self) -> None:
        depth = self._recursion_count()
        try:
            self.acquire()
        except BaseException:
            if self._recursion_count() > depth:
                self.release()
            raise


def new_mutex() -> threading.RLock:
    return _GuardedRLock() if sys.version_info >= (3, 14) else green.native_rlock()
