"""The time that is left of a job's limit."""

import contextlib
import math
from collections.abc import Callable, Iterator

from .._io.runtime import Runtime
from .._protocol.ports import clock


class Countdown:
    def __init__(self, limit: float, runtime: Runtime, on_resume: Callable[[], None]) -> None:
        self.deadline = clock() + limit
        self._left = limit
        self._pauses = 0
        self._runtime = runtime
        self._on_resume = on_resume

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        with self._runtime.mutex:
            if not self._pauses:
                self._left = self.deadline - clock()
                if self._left > 0:
                    self.deadline = math.inf
            self._pauses += 1
        try:
            yield
        finally:
            with self._runtime.mutex:
                self._pauses -= 1
                if not self._pauses:
                    self.deadline = clock() + self._left
            self._on_resume()
