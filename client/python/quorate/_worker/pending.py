"""The results of an app that are committing while their slots run the next jobs."""

from collections.abc import Callable
from typing import Any

from .._errors import RefusedError, lacks_room
from .._io.multiplexer import Multiplexer, Work
from .._io.runtime import Event
from .._io.transport import Transport
from .._protocol.request import Request

_COUNT_MAX = 256
_BYTES_MAX = 4 << 20


class PendingResults:
    def __init__(self, transport: Transport, multiplexer: Multiplexer) -> None:
        self._runtime = transport.runtime
        self._multiplexer = multiplexer
        self._count = 0
        self._bytes = 0
        self._is_refused = False
        """One of the present results has found no room. Later jobs must wait in their slots."""

    def try_start(self, size: int, commit: Callable[[], Work]) -> bool:
        """Returns when the commit is sent, or returns False if the job must keep its slot."""
        with self._runtime.mutex:
            if self._is_refused or self._count >= _COUNT_MAX or self._bytes + size > _BYTES_MAX:
                return False
            self._count += 1
            self._bytes += size
        self._multiplexer.resume(self._counted(size, commit()))
        return True

    def event(self) -> Event:
        return self._multiplexer.event()

    async def send(self, request: Request, timeout: float) -> Any:
        try:
            return await self._multiplexer.send(request, timeout)
        except RefusedError as error:
            if lacks_room(error):
                self._is_refused = True
            raise

    async def _counted(self, size: int, commit: Work) -> None:
        try:
            await commit
        finally:
            with self._runtime.mutex:
                self._count -= 1
                self._bytes -= size
                if not self._count:
                    self._is_refused = False
