"""The connection to one node at a time: the login, the check for silence, and the next node.

Invariant: nothing but the greeting is sent before the node has accepted all of it.
"""

import logging
import math
import random
from typing import Any, Protocol

from .._errors import AuthError, Error, RefusedError, UnavailableError, has_cause
from .._version import __version__
from . import frames
from .leader_search import BEFORE_CONNECTING, LeaderSearch
from .ports import Host, Wire, clock
from .url import Address, Url

NOT_EXECUTED = frozenset({"CLUSTERDOWN", "TRYAGAIN", "BUSY", "LOADING"})
"""The codes after which the same request may succeed later."""

_PING_AFTER = 1.0
_ANSWER_WITHIN = 2.0
_UPLOAD_TIME_MAX = 15.0
_STALE_AFTER = 10.0
_DIAL_WITHIN = 10.0
_BACKLOG_BYTES_MAX = 256 << 10
# Each refused login costs the node a handshake and a log line, and only a person can repair it.
_REFUSED_PAUSE = 3.0
# The correlation id of PING. Those of requests are higher.
_OWN = 0
_CHECK_LEVEL = [b"CLIENT", b"LEVEL", b"9"]
_NEEDS_UPGRADE = "this library needs a cluster of Quorate 0.9.0 or later; upgrade the servers first"

log = logging.getLogger("quorate")


def backoff(failures: int) -> float:
    # Children of a fork without hooks would get equal numbers from the global generator.
    return min(0.02 * 2.0 ** min(failures, 6), 0.5) * random.SystemRandom().uniform(0.5, 1)


def _greeting_error(command: list[bytes], refusal: RefusedError) -> RefusedError:
    # A node without users refuses AUTH with ERR.
    if command[:1] == [b"AUTH"] and refusal.code not in NOT_EXECUTED:
        return AuthError(str(refusal), refusal.code)
    if command == _CHECK_LEVEL and refusal.code == "ERR":
        refusal.cause = "needs_level"
    return refusal


class User(Protocol):
    """The sender of requests."""

    def flush(self) -> None:
        """The connection has room for frames."""

    def on_frame(self, frame: frames.Frame) -> None: ...

    def on_lost(self, why: str) -> None:
        """A connection that was ready has ended."""

    def on_no_node(self, refusal: RefusedError | None) -> None:
        """Each node was tried in vain. `refusal` is set if waiting cannot help."""

    def on_not_ready(self, refusal: RefusedError, duration: float) -> None:
        """The node has answered each READY of so many seconds with such a refusal."""

    def needs_node(self) -> bool: ...

    def upload_time(self) -> float:
        """How long the unanswered requests may need on a slow link. Buffers hide their progress."""

    def has_waits(self) -> bool: ...


class Connection:
    def __init__(self, url: Url, host: Host, user: User) -> None:
        self.is_ready = False
        self.transferred_at = 0.0
        """When a large frame last held up the ones behind it."""
        self._url = url
        self._host = host
        self._user = user
        self._alarm = host.alarm(self._check)
        self._wire: Wire | None = None
        self._input = bytearray()
        self._greeting: dict[int, list[bytes]] = {}
        """The commands that have no reply yet, by their correlation ids."""
        self._turn = 0
        self._heard_at = self._stale_until = 0.0
        self._answer_by = math.inf
        self._is_pinging = False
        self._dial_at = 0.0
        self._leaderless_pings = 0
        self._failures = 0
        self._round: list[Error] = []
        self._troubles: dict[Address, str] = {}
        self._refusal: RefusedError | None = None
        self._search = LeaderSearch(url, host, BEFORE_CONNECTING, self._on_search_done)
        self._nodes_to_search = len(url.addresses)
        """How many addresses the next attempt to connect asks for the leader."""

    @property
    def turn(self) -> int:
        """Selects the address, and by its rounds the IP address of a host that has several."""
        return self._turn

    @property
    def address(self) -> Address:
        return self._url.addresses[self._turn % len(self._url.addresses)]

    @property
    def seeks_leader(self) -> bool:
        return self._search.is_on

    @property
    def has_room(self) -> bool:
        return self.is_ready and self._wire is not None and self._wire.backlog < _BACKLOG_BYTES_MAX

    def refusal(self) -> RefusedError | None:
        """Returns the error for new requests, shortly after the nodes have refused this client."""
        return self._refusal if clock() < self._dial_at else None

    def may_be_stale(self) -> bool:
        """True after a freeze or an idle time. What arrives at first may be as old as that."""
        now = clock()
        if self.is_ready and now - self._heard_at > _STALE_AFTER:
            self._stale_until = now + 2 * (_PING_AFTER + _ANSWER_WITHIN)
        return now < self._stale_until

    def note_reply_to(self, request_sent_at: float) -> None:
        """The reply to a recent request shows that the connection is not stale."""
        if clock() - request_sent_at < _PING_AFTER:
            self._stale_until = 0.0

    def trouble(self) -> str:
        """Says why there is no connection."""
        troubles = dict(self._troubles)
        if self._wire is not None or self._search.is_running:
            troubles.setdefault(self.address, "no answer")
        return "; ".join(f"{address}: {why}" for address, why in troubles.items())

    def write(self, data: bytes) -> None:
        if self._wire is not None:
            self._wire.write(data)

    def open(self) -> None:
        """Connects, now or after the pause that earlier failures require."""
        if self._wire is not None or self._search.is_running:
            return
        if clock() < self._dial_at:
            self._alarm.set(self._dial_at)
            return
        count, self._nodes_to_search = self._nodes_to_search, 0
        if self._search.is_on and count > 1:
            self._search.begin(self._turn, count)
            return
        self._wire = self._host.dial(self.address, self._turn // len(self._url.addresses), self)
        self._expect_answer(_DIAL_WITHIN)

    def move_to(self, index: int) -> None:
        """Ends the connection. The next one begins with this address."""
        self.close()
        self._turn += index - self._turn % len(self._url.addresses)

    def close(self) -> None:
        self._search.cancel()
        wire, self._wire = self._wire, None
        self.is_ready = self._is_pinging = False
        self._input = bytearray()
        if wire is not None:
            wire.close()

    def wire_opened(self) -> None:
        commands = [[b"AUTH", *self._url.login]] if self._url.login else []
        # Unlike PING, CLIENT needs a login. So a missing one is noticed at once.
        commands += (
            _CHECK_LEVEL,
            [b"CLIENT", b"SETINFO", b"LIB-NAME", b"quorate-python-" + __version__.encode()],
            [b"CLIENT", b"CAUSES", b"ON"],
            [b"CLIENT", b"REMOVALS", b"ON"],
        )
        if self._url.database:
            commands.append([b"SELECT", b"%d" % self._url.database])
        self._greeting = dict(enumerate(commands))
        self.write(b"".join(frames.encode(number, words) for number, words in self._greeting.items()))
        self._expect_answer(_PING_AFTER + _ANSWER_WITHIN)

    def wire_received(self, data: bytes) -> None:
        self._note_life()
        wire = self._wire
        self._input += data
        try:
            while self._wire is wire and self._input and (frame := frames.take_frame(self._input)):
                if frame.kind == frames.GOODBYE:
                    self._on_refusal(frame.reply)
                elif frame.kind == frames.REPLY and not self.is_ready:
                    self._on_greeting_reply(frame)
                elif frame.kind == frames.REPLY and frame.correlation == _OWN:
                    self._on_ping_reply(frame.reply)
                else:
                    self._failures = 0
                    self._user.on_frame(frame)
        except frames.FrameError as error:
            self.wire_failed(UnavailableError(str(error)))
        if self._input:
            self.transferred_at = clock()
        self._user.flush()

    def wire_progressed(self) -> None:
        self._note_life()
        self._user.flush()

    def wire_failed(self, error: Error) -> None:
        self.leave(self._turn + 1, error)

    def leave(self, next_turn: int, error: Error) -> None:
        if self._wire is None:
            return
        address, was_ready = self.address, self.is_ready
        self._leaderless_pings = 0
        self._wire.discard_unsent()
        self.close()
        self._troubles[address] = str(error)
        lost_turn, self._turn = self._turn, next_turn
        if was_ready:
            log.info("lost the connection to %s: %s", address, error)
            # The lost node is left out, because it may lead and still fail this client.
            self._nodes_to_search = (lost_turn - next_turn) % len(self._url.addresses)
            self._pause()
            self._user.on_lost(f"{address}: {error}")
        else:
            self._round.append(error)
            if len(self._round) == len(self._url.addresses):
                self._end_round()
        if self._user.needs_node():
            self.open()

    def _on_search_done(self, leader: int | None) -> None:
        if leader is not None:
            self.move_to(leader)
        self.open()

    def _pause(self) -> None:
        self._dial_at = clock() + backoff(self._failures)
        self._failures += 1

    def _end_round(self) -> None:
        errors, self._round = self._round, []
        self._pause()
        # One node alone may have a wrong setting, so it does not decide while another one starts.
        is_starting = any(isinstance(e, RefusedError) and e.code in NOT_EXECUTED for e in errors)
        refusals = [error for error in errors if isinstance(error, AuthError)]
        self._refusal = None
        if refusals and not is_starting:
            self._refusal = AuthError(f"cannot log in: {self.trouble()}", refusals[0].code)
        elif not is_starting and any(has_cause(error, "needs_level") for error in errors):
            self._refusal = RefusedError(f"{_NEEDS_UPGRADE} ({self.trouble()})")
            self._refusal.cause = "needs_level"
        if self._refusal:
            self._dial_at = clock() + _REFUSED_PAUSE
        if self._refusal or not is_starting:
            self._user.on_no_node(self._refusal)

    def _on_ping_reply(self, reply: Any) -> None:
        self._is_pinging = False
        is_leaderless = has_cause(reply, "no_leader")
        self._leaderless_pings = self._leaderless_pings + 1 if is_leaderless else 0
        if is_leaderless:
            self._user.on_not_ready(reply, self._leaderless_pings * _PING_AFTER)

    def _on_greeting_reply(self, frame: frames.Frame) -> None:
        command = self._greeting.pop(frame.correlation, [])
        if isinstance(frame.reply, RefusedError):
            self.wire_failed(_greeting_error(command, frame.reply))
        elif not self._greeting:
            self.is_ready, self._refusal = True, None
            self._round.clear()
            self._heard_at, self._stale_until = clock(), 0.0
            self._troubles.clear()
            self._note_life()
            self._alarm.set(clock() + _PING_AFTER)

    def _on_refusal(self, reply: Any) -> None:
        self.wire_failed(
            reply if isinstance(reply, Error) else UnavailableError("the node is closing the connection")
        )

    def _note_life(self) -> None:
        if self.is_ready:
            self.may_be_stale()
            self._heard_at, self._answer_by = clock(), math.inf

    def _expect_answer(self, within: float) -> None:
        self._answer_by = clock() + within
        self._alarm.set(self._answer_by)

    def _check(self) -> None:
        now = clock()
        if self._wire is None:
            if self._user.needs_node():
                self.open()
        elif now >= self._answer_by:
            self.wire_failed(UnavailableError("the node is not responding"))
        elif self._answer_by < math.inf:
            self._alarm.set(min(self._answer_by, now + _PING_AFTER))
        elif now < self._heard_at + _PING_AFTER:
            self._alarm.set(self._heard_at + _PING_AFTER)
        else:
            # The time counts from the PING, so a pause of this process does not blame the node.
            if not self._is_pinging:
                self._is_pinging = True
                # The silence of a waiting request does not show that its node is cut off.
                self.write(frames.encode(_OWN, [b"READY" if self._user.has_waits() else b"PING"]))
            self._expect_answer(_ANSWER_WITHIN + min(self._user.upload_time(), _UPLOAD_TIME_MAX))
            self._alarm.set(now + _PING_AFTER)
