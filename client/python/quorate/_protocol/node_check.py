"""Finds out whether the client should leave a node that answers, but does not serve a request.

To leave ends the deliveries of all shards. So a client leaves only if another node serves it, and
its own node still does not a second later. READY shows whether a node is cut off, and SESSION OPEN
whether it reaches the leader of a shard. Neither needs a permission.
"""

import math
from collections.abc import Callable
from typing import Any, Protocol

from .._errors import Error, RefusedError
from . import frames
from .ports import Host, clock
from .url import Url

# After an election, one node learns of the leader before the other.
_CONFIRM_AFTER = 1.0
_PROBE_WITHIN = 3.0
_PAUSE = 2.0
_NOT_SERVED = frozenset({"CLUSTERDOWN", "TRYAGAIN", "LOADING", "INDOUBT"})
# Each node that has used a lost shard answers READY so, although it serves the other shards.
_LACKS_SESSION = "not ready: this node has no session"


class OwnNode(Protocol):
    def ask(self, words: list[bytes], on_reply: Callable[[Any], None]) -> None:
        """Sends a command once, before all queued requests."""

    def leave(self, turn: int, why: str) -> None:
        """Ends the connection. The next one has this turn."""


def _is_served(reply: Any) -> bool:
    """Other errors come from a full shard."""
    if not isinstance(reply, RefusedError) or reply.code not in _NOT_SERVED:
        return True
    return _LACKS_SESSION in str(reply)


def _question(shard: int | None) -> list[bytes]:
    return [b"READY"] if shard is None else [b"SESSION", b"OPEN", b"%d" % shard]


def _closing(reply: Any) -> list[bytes] | None:
    """Returns the command that closes the session, if a question has opened one."""
    return [b"SESSION", b"CLOSE", b"%d" % reply[0]] if isinstance(reply, list) and reply else None


class _Probe:
    """Asks one node on a connection that serves nothing else."""

    def __init__(
        self, url: Url, host: Host, turn: int, shard: int | None, on_end: Callable[[_Probe, bool], None]
    ) -> None:
        self.turn = turn
        self._on_end = on_end
        self._commands = [[b"AUTH", *url.login]] if url.login else []
        self._commands.append(_question(None))
        if shard is not None:
            self._commands.append(_question(shard))
        self._input = bytearray()
        rounds, index = divmod(turn, len(url.addresses))
        self.wire = host.dial(url.addresses[index], rounds, self)

    def wire_opened(self) -> None:
        self.wire.write(frames.encode(0, self._commands[0]))

    def wire_received(self, data: bytes) -> None:
        self._input += data
        try:
            frame = frames.take_frame(self._input)
        except frames.FrameError:
            self._on_end(self, False)
            return
        if frame is None:
            return
        is_login_refused = self._commands.pop(0)[0] == b"AUTH" and isinstance(frame.reply, Error)
        if frame.kind != frames.REPLY or is_login_refused or not _is_served(frame.reply):
            self._on_end(self, False)
        elif self._commands:
            self.wire.write(frames.encode(0, self._commands[0]))
        else:
            if closing := _closing(frame.reply):
                self.wire.write(frames.encode(0, closing))
            self._on_end(self, True)

    def wire_progressed(self) -> None:
        pass

    def wire_failed(self, error: Error) -> None:
        self._on_end(self, False)


class NodeCheck:
    """Runs one check at a time. In its fields, the shard None stands for the whole node."""

    def __init__(self, url: Url, host: Host, own: OwnNode) -> None:
        self._url = url
        self._host = host
        self._own = own
        self._alarm = host.alarm(self._on_alarm)
        self._is_running = False
        self._shard: int | None = None
        self._paused_until: dict[int | None, float] = {}
        self._rounds = 0
        self._probes: list[_Probe] = []
        self._serving_turns: list[int] = []
        self._due_at = math.inf

    def begin(self, turn: int, shard: int) -> None:
        """Checks the node of this turn, which has not served the shard for a while."""
        if not self._is_running:
            self._is_running = True
            self._own.ask(
                _question(None), lambda reply: self._probe(turn, shard if _is_served(reply) else None)
            )

    def cancel(self) -> None:
        """The connection has ended, so no question gets its reply."""
        self._close_probes()
        self._paused_until.clear()
        self._is_running, self._due_at = False, math.inf

    def _probe(self, turn: int, shard: int | None) -> None:
        if clock() < self._paused_until.get(shard, -math.inf):
            self._is_running = False
            return
        self._shard, self._serving_turns = shard, []
        # One name may stand for several nodes. So the own address is asked too, and each round
        # begins with another of its IP addresses.
        count = len(self._url.addresses)
        first = turn + 1 + self._rounds * count
        self._rounds += 1
        self._wait(_PROBE_WITHIN)
        for other in range(first, first + count):
            self._probes.append(_Probe(self._url, self._host, other, shard, self._on_probe_end))

    def _on_probe_end(self, probe: _Probe, serves: bool) -> None:
        probe.wire.close()
        self._probes.remove(probe)
        if serves:
            if not self._serving_turns:
                self._wait(_CONFIRM_AFTER)
            self._serving_turns.append(probe.turn)
        elif not self._probes and not self._serving_turns:
            self._stay()

    def _wait(self, seconds: float) -> None:
        self._due_at = clock() + seconds
        self._alarm.set(self._due_at)

    def _on_alarm(self) -> None:
        if clock() < self._due_at:
            self._alarm.set(self._due_at)
        elif not self._serving_turns:
            self._stay()
        else:
            self._close_probes()
            turn, self._due_at = min(self._serving_turns), math.inf
            self._own.ask(_question(self._shard), lambda reply: self._decide(turn, reply))

    def _decide(self, turn: int, reply: Any) -> None:
        if not _is_served(reply):
            self._own.leave(turn, str(reply))
            return
        if closing := _closing(reply):
            self._own.ask(closing, lambda _: None)
        self._stay()

    def _stay(self) -> None:
        self._close_probes()
        self._paused_until[self._shard] = clock() + _PAUSE
        self._is_running, self._due_at = False, math.inf

    def _close_probes(self) -> None:
        probes, self._probes = self._probes, []
        for probe in probes:
            probe.wire.close()
