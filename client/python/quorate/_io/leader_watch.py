"""Moves a client to a new leader, if that costs it nothing.

Invariant: a connection is left only while it has no request, and only if the client has never
asked for anything that ends with a connection.
"""

from collections.abc import Callable

from .._protocol.channel import Channel
from .._protocol.commands import names
from .._protocol.leader_search import IN_BACKGROUND, LeaderSearch, is_leader, lacks_right
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._protocol.url import Url
from .runtime import Runtime

_FIRST_PAUSE = 1.0
_PAUSE_MAX = 60.0
_STATUS_WITHIN = 5.0
# A lock with an owner would survive a move, but the message about its loss could be missed.
_BINDING_WORDS = names("LOCK RENEW FETCH QSERVE SUB SUBSCRIBE PSUBSCRIBE SSUBSCRIBE FILL")

Start = Callable[[Request, float, Callable[[Request], None]], None]


def _binds(words: list[bytes]) -> bool:
    """True if the command may get something that belongs to its connection."""
    command = words[0].upper()
    if command in (b"EXEC", b"GETV"):
        return any(len(word) <= len(b"RENEW") and word.upper() in _BINDING_WORDS for word in words)
    return command in _BINDING_WORDS


class LeaderWatch:
    """It acts only when the client sends a request, so that an idle client stays idle."""

    def __init__(self, url: Url, runtime: Runtime, channel: Channel, start: Start) -> None:
        """`start` sends a request in the background."""
        self._addresses = len(url.addresses)
        self._runtime = runtime
        self._channel = channel
        self._start = start
        self._search = LeaderSearch(url, runtime, IN_BACKGROUND, self._on_search_done)
        self._pause = _FIRST_PAUSE
        self._check_at = clock() + _FIRST_PAUSE
        self._leader: int | None = None
        self._has_ended = False

    def before(self, request: Request) -> None:
        if self._has_ended:
            return
        if self._leader is not None and self._channel.is_idle:
            leader, self._leader = self._leader, None
            self._channel.move_to(leader)
        if _binds(request.words) or not (self._search.is_on and self._channel.seeks_leader):
            self._has_ended = True
        elif clock() >= self._check_at:
            self._pause = min(2 * self._pause, _PAUSE_MAX)
            self._check_at = clock() + self._pause
            self._start(Request([b"STATUS"], Resend.READ), _STATUS_WITHIN, self._on_status)

    def close(self) -> None:
        if self._search.is_running:
            self._search.cancel()
            self._on_search_done(None)

    def _on_status(self, request: Request) -> None:
        self._leader = None
        if lacks_right(request.error):
            # Each further attempt would add a line to the node's ACL LOG.
            self._has_ended = True
        elif not (request.error or is_leader(request.reply) or self._search.is_running):
            # A reply that waits for the next call to be read would count as a long round trip.
            self._runtime.background_requests += 1
            self._search.begin(self._channel.turn, self._addresses)

    def _on_search_done(self, leader: int | None) -> None:
        self._runtime.background_requests -= 1
        self._leader = leader
