"""Finds the address of the node that leads shard 0.

Each node is asked for its own role, on a connection that serves nothing else. So the names that
the nodes announce do not matter, and a failure here never fails a request.
"""

import math
from collections.abc import Callable
from typing import Any, NamedTuple

from .._errors import Error, RefusedError
from . import frames
from .ports import Host, clock
from .url import Url

_NEAR_WITHIN = 0.001


class Effort(NamedTuple):
    seconds: float
    pings: int
    """A busy machine only makes a round trip longer, so the shortest of several counts."""


BEFORE_CONNECTING = Effort(seconds=0.3, pings=8)
IN_BACKGROUND = Effort(seconds=3.0, pings=32)


def is_leader(status: Any) -> bool:
    """Takes the reply to STATUS."""
    return isinstance(status, dict) and status.get("role") == b"leader"


def lacks_right(reply: Any) -> bool:
    return isinstance(reply, RefusedError) and reply.code == "NOPERM"


class _Probe:
    """Asks one node for its role, and measures its round trip."""

    def __init__(
        self, url: Url, host: Host, index: int, turn: int, pings: int, on_end: Callable[[], None]
    ) -> None:
        self.index = index
        self.leads = False
        self.has_ended = False
        self.is_futile = False
        """No search can succeed: the cluster has several shards, or the user lacks a right."""
        self.round_trip: float | None = None
        """It is set when the node has answered all commands."""
        self._on_end = on_end
        self._commands = [[b"PING"]] * pings + [[b"STATUS"]]
        """The last one is sent first."""
        if url.prefer == "automatic":
            # STATUS lists only the shards that this node holds.
            self._commands.append([b"SHARDS"])
        if url.login:
            self._commands.append([b"AUTH", *url.login])
        self._input = bytearray()
        self._sent_at = 0.0
        self._shortest = math.inf
        self._wire = host.dial(url.addresses[index], turn, self)

    def close(self) -> None:
        self.has_ended = True
        self._wire.close()

    def wire_opened(self) -> None:
        self._send()

    def wire_received(self, data: bytes) -> None:
        elapsed = clock() - self._sent_at
        self._input += data
        try:
            frame = frames.take_frame(self._input)
        except frames.FrameError:
            self._end()
            return
        if frame:
            self._on_reply(frame.reply, elapsed)

    def wire_progressed(self) -> None:
        pass

    def wire_failed(self, error: Error) -> None:
        self._end()

    def _send(self) -> None:
        frame = frames.encode(0, self._commands[-1])
        self._sent_at = clock()
        self._wire.write(frame)

    def _on_reply(self, reply: Any, elapsed: float) -> None:
        command = self._commands.pop()[0]
        has_several_shards = command == b"SHARDS" and isinstance(reply, list) and len(reply) > 1
        self.is_futile = has_several_shards or lacks_right(reply)
        if self.is_futile or isinstance(reply, Error):
            self._end()
            return
        if command == b"STATUS":
            self.leads = is_leader(reply)
        elif command == b"PING":
            self._shortest = min(self._shortest, elapsed)
        if self._commands:
            self._send()
        else:
            self.round_trip = self._shortest
            self._end()

    def _end(self) -> None:
        self.close()
        self._on_end()


class LeaderSearch:
    """Runs one search at a time."""

    def __init__(self, url: Url, host: Host, effort: Effort, on_done: Callable[[int | None], None]) -> None:
        """`on_done` gets the index of the leader's address, or None if no leader is near."""
        self.is_on = url.prefer != "first"
        """False after a futile probe. Each further refusal would appear in the node's ACL LOG."""
        self._url = url
        self._host = host
        self._effort = effort
        self._on_done = on_done
        self._alarm = host.alarm(self._decide)
        self._probes: list[_Probe] = []
        self._deadline = 0.0

    @property
    def is_running(self) -> bool:
        return bool(self._probes)

    def begin(self, turn: int, count: int) -> None:
        """Asks `count` addresses, from the one that a connection dials in this turn."""
        self._deadline = clock() + self._effort.seconds
        self._alarm.set(self._deadline)
        size, pings = len(self._url.addresses), self._effort.pings
        for index in range(turn, turn + count):
            self._probes.append(
                _Probe(self._url, self._host, index % size, turn // size, pings, self._decide)
            )

    def cancel(self) -> None:
        probes, self._probes = self._probes, []
        for probe in probes:
            probe.close()

    def _decide(self) -> None:
        if not self._probes:
            return
        if any(probe.is_futile for probe in self._probes):
            self.is_on = False
            self._finish(None)
            return
        is_late = clock() >= self._deadline
        # Without a search, the client would use the first node that answers.
        usual: float | None = None
        is_complete = True
        for probe in self._probes:
            if probe.round_trip is not None:
                usual = probe.round_trip if usual is None else usual
                if probe.leads:
                    self._finish(probe.index if probe.round_trip <= usual + _NEAR_WITHIN else None)
                    return
            elif not probe.has_ended and not is_late:
                is_complete = False
                if usual is None:
                    break
        if is_complete:
            self._finish(None)
        else:
            self._alarm.set(self._deadline)

    def _finish(self, leader: int | None) -> None:
        self.cancel()
        self._on_done(leader)
