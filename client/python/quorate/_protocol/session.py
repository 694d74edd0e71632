"""The client session in one shard, in which a repeated write takes effect once.

Invariant: a sequence number is never reused, and stays pending until its request is done. Each
request names the lowest pending number, so the shard still has every reply that may be asked for.
"""

from .request import Request

_WINDOW = 1024


class Session:
    def __init__(self) -> None:
        self.id: int | None = None
        self.is_open = False
        """The session was opened or resumed on the present connection."""
        self.opening: Request | None = None
        """The last request that opens or resumes the session."""
        self.parked: dict[Request, None] = {}
        """Requests that wait for the session, or for room in its window."""
        self._pending: dict[int, None] = {}
        self._last_seq = 0

    @property
    def is_idle(self) -> bool:
        """True if it is open, and no request needs it."""
        return self.is_open and not self._pending and not self.parked

    def stamp(self, request: Request) -> tuple[int, int, int] | None:
        """Returns the session's fields of a frame, or None if the request must wait."""
        if not self.is_open or self.id is None:
            return None
        lowest = next(iter(self._pending), self._last_seq + 1)
        if request.seq is None:
            if self._last_seq + 1 - lowest >= _WINDOW:
                return None
            request.seq = self._last_seq = self._last_seq + 1
            self._pending[request.seq] = None
        request.session_id = self.id
        return self.id, request.seq, lowest

    def suspend(self, unfinished: list[Request]) -> None:
        """Handles the end of the connection. `unfinished` has all requests of this shard."""
        self.is_open = False
        self.parked.clear()
        self._pending = dict.fromkeys(
            sorted(request.seq for request in unfinished if request.seq is not None)
        )

    def release(self, request: Request) -> bool:
        """Forgets a request that is done. Returns True if parked requests may now have room."""
        self.parked.pop(request, None)
        if request.seq is None:
            return False
        was_lowest = bool(self.parked) and request.seq == next(iter(self._pending), None)
        self._pending.pop(request.seq, None)
        return was_lowest
