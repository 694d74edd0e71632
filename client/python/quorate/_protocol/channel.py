"""Sends requests over a connection, and again over the next one, until each has its result.

Invariants:
- A request that may have arrived is sent again only as its `Resend` allows.
- A write that needs a session is never sent without one.
- A write that may have taken effect never ends with an error that promises the opposite.
- `_open` has all requests that are not done. The queues are rebuilt from it when a connection
  ends, so ending the connection repairs them after an interruption.
"""

import copy
import math
from collections import deque
from collections.abc import Callable
from typing import Any

from .._errors import ClosedError, Error, RefusedError, UnavailableError, has_cause
from . import frames
from .brake import Brake
from .connection import NOT_EXECUTED, Connection, backoff
from .leaderless import Leaderless, leaderless_shard
from .node_check import NodeCheck
from .ports import Host, clock
from .request import Request, Resend
from .routing import name_in, shard_of
from .session import Session
from .url import Url

# A node executes 1,024 requests of a connection at a time, of which 512 may wait.
WAITS_MAX = 448
_OTHERS_MAX = 448
# Renewals have these further places, so that refused calls cannot make a lease end.
_SPARE_RENEWALS_MAX = 64
_BATCH_BYTES = 64 << 10
# A node that is cut off from the others still answers PING. This is longer than an election.
_PATIENCE = 3.0
# Deliveries end with their connection, so a consumer also waits for an election on slow links.
_CONSUMER_PATIENCE = 6.0
# The check of a node takes a second and begins at a refusal, so it begins before the patience ends.
_CHECK_EARLY_BY = 1.5
_REPEAT_AFTER_PART = 0.5
_SLOW_LINK_BYTES_PER_SECOND = 64 << 10
_SWEEP_INTERVAL = 0.5
_UNREACHABLE_ADVICE = "check that the nodes are running, and that the URL has their client addresses"
# These say only that the last attempt had no effect. Rights and memory may have changed.
_DEPENDS_ON_TIME = frozenset({"OOM", "NOAUTH", "NOPERM"})


class Channel:
    def __init__(
        self,
        url: Url,
        host: Host,
        on_push: Callable[[Any], None],
        on_disconnect: Callable[[], None],
        wait_brake: Brake,
    ) -> None:
        """All channels of a client share `wait_brake`. Only one has requests that do not wait."""
        self.shards = 1
        """The number of shards, which the first session reveals."""
        self.waits: set[Request] = set()
        """The requests that count towards `WAITS_MAX`."""
        self.patience = _PATIENCE
        self._database = url.database
        self._connection = Connection(url, host, self)
        self._alarm = host.alarm(self._sweep)
        self._check = NodeCheck(url, host, self)
        self._questions: dict[int, Callable[[Any], None]] = {}
        self._on_push = on_push
        self._on_disconnect = on_disconnect
        self._open: dict[Request, None] = {}
        self._wait_brake, self._call_brake = wait_brake, Brake()
        self._urgent: deque[Request] = deque()
        self._queue: deque[Request] = deque()
        self._leaderless = Leaderless()
        self._paused: dict[Request, float] = {}
        self._sent: dict[int, Request] = {}
        self._sessions: dict[int, Session] = {}
        self._correlation = 0
        self._down_since: float | None = None
        """The time of the first CLUSTERDOWN after the last success."""
        self._last_refusal = ""

    def __contains__(self, request: Request) -> bool:
        return request in self._open

    @property
    def turn(self) -> int:
        return self._connection.turn

    @property
    def seeks_leader(self) -> bool:
        return self._connection.seeks_leader

    @property
    def is_idle(self) -> bool:
        """True if it has a connection, and awaits no reply."""
        return self._connection.is_ready and not self._open and not self._sent

    def move_to(self, index: int) -> None:
        """Makes the next request go to this address. The channel must be idle."""
        for session in self._sessions.values():
            session.suspend([])
        self._end_check()
        self._connection.move_to(index)

    def submit(self, request: Request) -> None:
        """Queues a request for the next `flush`."""
        if self._connection.may_be_stale():
            for session in self._sessions.values():
                session.is_open = False
        self._open[request] = None
        if request.wait:
            self.waits.add(request)
        self._queue_of(request).append(request)
        if request.on_done:
            self._alarm.set(clock() + _SWEEP_INTERVAL)
        if not self._connection.is_ready:
            if refusal := self._connection.refusal():
                self._fail(request, refusal)
                self._drop_done()
            else:
                self._connection.open()

    def expire(self, request: Request, error: Error | None = None) -> None:
        """Ends a request whose caller has left, or by default because its time is over."""
        if not self._connection.is_ready:
            why = f"no node can be reached ({self._connection.trouble()})"
        else:
            why = f"{self._connection.address}: {request.last_refusal or self._last_refusal or 'no reply'}"
        if request.wait and request.is_sent:
            self.end_wait(request)
        text = f"the time limit was reached; {why}"
        if not self._connection.is_ready:
            text = f"{text}; {_UNREACHABLE_ADVICE}"
        self._fail(request, error or UnavailableError(text))
        self._drop_done()
        self.flush()

    def end_wait(self, request: Request) -> None:
        """Makes a waiting request get its reply now."""
        request.wait_until, request.is_probe = clock(), True
        for correlation in [number for number, sent in self._sent.items() if sent is request]:
            self._correlation += 1
            self._connection.write(frames.encode(self._correlation, [b"CANCEL", b"%d" % correlation]))
        if not request.is_sent:
            self.expire(request)

    def close_sessions(self) -> None:
        """Frees the places of idle sessions, and waits for no reply. A later write opens a new one.

        If this fails, a session ends after its timeout.
        """
        for shard, session in list(self._sessions.items()):
            if session.is_idle and self._connection.is_ready:
                del self._sessions[shard]
                self._correlation += 1
                words = [b"SESSION", b"CLOSE", b"%d" % (session.id or 0)]
                self._connection.write(frames.encode(self._correlation, words))

    def close(self) -> None:
        self.close_sessions()
        self._end_check()
        self._connection.close()
        self._fail_all(ClosedError("the client is closed"))

    def reset(self) -> None:
        """Ends the connection, because an exception may have left the state half changed."""
        for request in [request for request in self._open if request.is_done]:
            self._finish(request)
        why = "the client was interrupted"
        was_ready = self._connection.is_ready
        self._connection.wire_failed(UnavailableError(why))
        if not was_ready:
            self.on_lost(why)
        if self._open:
            self._connection.open()

    def expects_late_reply(self) -> bool:
        """True if a caller has left a request whose reply may have to be undone."""
        return any(request.is_done and request.undo for request in self._sent.values())

    def needs_node(self) -> bool:
        return bool(self._open)

    def upload_time(self) -> float:
        size = sum(request.size for request in self._sent.values())
        return size // _SLOW_LINK_BYTES_PER_SECOND

    def has_waits(self) -> bool:
        return bool(self.waits)

    def on_not_ready(self, refusal: RefusedError, duration: float) -> None:
        if duration >= self.patience - _CHECK_EARLY_BY:
            self._check.begin(self.turn, 0)

    def ask(self, words: list[bytes], on_reply: Callable[[Any], None]) -> None:
        self._correlation += 1
        self._questions[self._correlation] = on_reply
        self._connection.write(frames.encode(self._correlation, words))

    def leave(self, turn: int, why: str) -> None:
        self._connection.leave(turn, UnavailableError(why))

    def flush(self) -> None:
        while (self._urgent or self._queue or self._leaderless) and self._connection.has_room:
            batch, size, now = [], 0, clock()
            while size < _BATCH_BYTES and (request := self._take_next()):
                if frame := self._encode(request, now):
                    batch.append(frame)
                    size += len(frame)
            if not batch:
                return
            self._connection.write(b"".join(batch))

    def on_frame(self, frame: frames.Frame) -> None:
        if frame.kind == frames.PUSH:
            self._on_push(frame.reply)
            return
        request, reply = self._sent.pop(frame.correlation, None), frame.reply
        if request is None:
            if on_reply := self._questions.pop(frame.correlation, None):
                on_reply(reply)
            return
        self._leaderless.note_reply(request)
        if request.is_optional and isinstance(reply, RefusedError):
            self._fail(request, reply)
            return
        if request.size >= _SLOW_LINK_BYTES_PER_SECOND and not isinstance(reply, RefusedError):
            self._connection.transferred_at = clock()
        if request.is_done:
            self.waits.discard(request)
            if request.undo and not isinstance(reply, RefusedError):
                request.undo(reply)
        elif isinstance(reply, RefusedError):
            self._on_refusal(request, reply)
        else:
            self._last_refusal = ""
            request.reply = reply
            self._finish(request)
            self.waits.discard(request)
        if not isinstance(reply, RefusedError):
            self._down_since = None
        elif reply.code == "CLUSTERDOWN" and not request.wait and self._connection.is_ready:
            self._check_if_down(request, reply)

    def on_lost(self, why: str) -> None:
        self._down_since = None
        self.patience = _PATIENCE
        self._end_check()
        self._leaderless = Leaderless()
        self._sent.clear()
        self._paused.clear()
        self._last_refusal = ""
        for shard, session in self._sessions.items():
            session.suspend([request for request in self._open if request.shard == shard])
        for request in self._open:
            request.maybe_applied |= request.is_sent
            # `_OTHERS_MAX` limits the other requests.
            request.needs_brake = bool(request.wait)
            request.is_sent, request.first_sent_at, request.leaderless_shard = False, None, None
        self.waits = {request for request in self._open if request.wait}
        self._queue = deque(request for request in self._open if not request.is_urgent)
        self._urgent = deque(request for request in self._open if request.is_urgent)
        for request in list(self._open):
            if request.maybe_applied and request.resend is Resend.NEVER:
                self._fail(request, UnavailableError(f"the connection ended ({why})"))
        self._on_disconnect()

    def on_no_node(self, refusal: RefusedError | None) -> None:
        if refusal:
            self._fail_all(refusal)
        for request in [request for request in self._open if request.is_probe]:
            text = f"no node can be reached ({self._connection.trouble()}); {_UNREACHABLE_ADVICE}"
            self._fail(request, UnavailableError(text))

    def _queue_of(self, request: Request) -> deque[Request]:
        return self._urgent if request.is_urgent else self._queue

    def _take_next(self) -> Request | None:
        room = _OTHERS_MAX + len(self.waits) - len(self._sent)
        if self._urgent and room + _SPARE_RENEWALS_MAX > 0:
            return self._urgent.popleft()
        if room <= 0:
            return None
        return self._leaderless.take() or (self._queue.popleft() if self._queue else None)

    def _brake(self, request: Request, now: float) -> bool:
        """Returns whether it has paused the request."""
        request.needs_brake = False
        until = (self._wait_brake if request.wait else self._call_brake).next_time(now)
        if until > now:
            self._paused[request] = until
            self._alarm.set(until)
        return until > now

    def _encode(self, request: Request, now: float) -> bytes | None:
        """Returns the frame of the next attempt, or None if the request is not sent now."""
        if request.is_done or (request.needs_brake and self._brake(request, now)):
            return None
        stamp = None
        if request.resend is Resend.SESSION:
            if request.seq is None:
                request.shard = shard_of(request.name, self.shards)
            session = self._sessions.get(request.shard) or self._sessions.setdefault(request.shard, Session())
            if request.maybe_applied and request.session_id != session.id:
                self._fail(request, UnavailableError("the client session ended before the reply arrived"))
                return None
            stamp = session.stamp(request)
            if stamp is None:
                session.parked[request] = None
                self._open_session(request.shard, session)
                return None
        self._correlation += 1
        self._sent[self._correlation] = request
        self._leaderless.note_sent(request)
        request.begin_attempt(now)
        if request.words[0] == b"FETCH":
            self.patience = _CONSUMER_PATIENCE
        if request.wait_max < math.inf:
            self._alarm.set(now + request.wait_max * _REPEAT_AFTER_PART)
        database = 0 if self._database and request.uses_database_0 else None
        return frames.encode(self._correlation, request.words, stamp, 0, database)

    def _open_session(self, shard: int, session: Session) -> None:
        if session.is_open or session.opening in self._open:
            return
        words = [b"OPEN", b"%d" % shard] if session.id is None else [b"RESUME", b"%d" % session.id]
        request = Request([b"SESSION", *words], Resend.READ)
        request.is_urgent, request.shard, session.opening = True, shard, request
        request.on_done = lambda _: self._on_session_reply(session, request)
        self.submit(request)

    def _on_session_reply(self, session: Session, request: Request) -> None:
        session.opening = None
        error = request.error
        if error is None:
            session.is_open = True
            self._connection.note_reply_to(request.sent_at)
            if session.id is None:
                session.id, self.shards = request.reply[:2]
        elif session.id is not None and isinstance(error, RefusedError) and error.code == "ERR":
            session.id = None
        elif has_cause(error, "sessions_full"):
            # All pause equally long, so that one OPEN serves them.
            until = clock() + backoff(max((parked.refusals for parked in session.parked), default=0))
            for parked in session.parked:
                self._pause(parked, error, until)
            session.parked.clear()
        else:
            for parked in list(session.parked):
                self._fail(parked, error)
        self._unpark(session)

    def _unpark(self, session: Session) -> None:
        self._queue.extendleft(reversed(session.parked))
        session.parked.clear()

    def _pause(self, request: Request, refusal: Error, until: float) -> None:
        request.refusals += 1
        request.needs_brake = not request.is_urgent
        request.last_refusal = str(refusal)
        self._paused[request] = until
        self._alarm.set(until)

    def _on_refusal(self, request: Request, error: RefusedError) -> None:
        is_in_doubt = error.code == "INDOUBT"
        request.maybe_applied |= is_in_doubt
        request.is_sent = False
        # A client session would only repeat its stored refusal.
        may_pass = request.resend is not Resend.SESSION and has_cause(error, "node_session_ended")
        if not (is_in_doubt or may_pass or error.code in NOT_EXECUTED):
            request.error = request.failure(error) if error.code in _DEPENDS_ON_TIME else error
            self._finish(request)
            return
        is_reported = request.reports_full_disk and has_cause(error, "disk_full")
        if is_reported or (request.maybe_applied and request.resend is Resend.NEVER):
            self._fail(request, error)
            return
        if is_in_doubt and request.session_id is not None:
            # RESUME shows whether the session still exists.
            self._sessions[request.shard].is_open = False
        now = clock()
        self._last_refusal = str(error)
        self._pause(request, error, now + backoff(request.refusals))
        if not (request.wait or request.is_urgent):
            request.leaderless_shard = leaderless_shard(str(error))
        # A wait that a change of leader has ended says nothing about this node.
        if request.wait and (request.refusals == 1 or now - request.sent_at > 3 * _PATIENCE):
            request.first_sent_at = now
        if error.code != "BUSY":
            self._check_if_stuck(request, now, error)

    def _check_if_down(self, request: Request, refusal: RefusedError) -> None:
        """Counts the time across requests, because each may have a limit below the patience."""
        if self._down_since is None:
            self._down_since = clock()
        else:
            self._check_node(request, clock() - self._down_since - self.patience, refusal)

    def _check_if_stuck(self, request: Request, now: float, refusal: RefusedError | None = None) -> None:
        if request.first_sent_at is None:
            return
        late = now - max(request.first_sent_at, self._connection.transferred_at) - self.patience
        if late > -_CHECK_EARLY_BY:
            self._check_node(request, late - self.upload_time(), refusal)

    def _check_node(self, request: Request, late: float, refusal: RefusedError | None) -> None:
        """`late` is the time since the patience with this request has ended, or negative before."""
        if refusal and refusal.code == "CLUSTERDOWN" and not has_cause(refusal, "no_leader"):
            # The node itself says that it serves no more, as during its removal.
            if late > 0:
                self._connection.wire_failed(UnavailableError(str(refusal)))
        elif late > -_CHECK_EARLY_BY:
            shard = leaderless_shard(str(refusal or request.last_refusal))
            if shard is None:
                shard = request.shard or shard_of(request.name or name_in(request.words), self.shards)
            self._check.begin(self.turn, shard)

    def _end_check(self) -> None:
        self._check.cancel()
        self._questions.clear()

    def _fail(self, request: Request, error: Error) -> None:
        if not request.is_done:
            # Each caller gets an exception of its own, because raising one changes it.
            request.error = request.failure(copy.copy(error))
            self._finish(request)

    def _fail_all(self, error: Error) -> None:
        for request in list(self._open):
            self._fail(request, error)
        self._drop_done()

    def _drop_done(self) -> None:
        """Keeps the queue from growing while no node can be reached."""
        if len(self._urgent) + len(self._queue) > 2 * len(self._open):
            self._urgent = deque(request for request in self._urgent if not request.is_done)
            self._queue = deque(request for request in self._queue if not request.is_done)

    def _finish(self, request: Request) -> None:
        request.is_done = True
        self._paused.pop(request, None)
        if not request.is_sent:
            self.waits.discard(request)
        if request.wake:
            request.wake()
        session = self._sessions.get(request.shard) if request.resend is Resend.SESSION else None
        if session and session.release(request):
            self._unpark(session)
        if request.on_done:
            request.on_done(request)
        # Last, so that `reset` finds the request if an exception has ended this function.
        self._open.pop(request, None)

    def _repeat_waits(self, now: float) -> None:
        for correlation, request in list(self._sent.items()):
            if request.is_done or request.sent_at + request.wait_max >= (request.wait_until or 0):
                continue
            if now < (due := request.sent_at + request.wait_max * _REPEAT_AFTER_PART):
                self._alarm.set(due)
                continue
            # If the old attempt has got the lock, the new one returns the same token.
            del self._sent[correlation]
            request.is_sent, request.maybe_applied, request.first_sent_at = False, True, None
            self._queue.appendleft(request)

    def _sweep(self) -> None:
        """Ends pauses, and watches the time for requests that have no waiting caller."""
        now = clock()
        self._repeat_waits(now)
        for request, until in reversed(list(self._paused.items())):
            if until > now:
                self._alarm.set(until)
            else:
                del self._paused[request]
                if request.leaderless_shard is None:
                    self._queue_of(request).appendleft(request)
                else:
                    self._leaderless.add(request.leaderless_shard, request)
        for request in [request for request in self._open if request.on_done]:
            self._alarm.set(now + _SWEEP_INTERVAL)
            if now >= request.deadline:
                self.expire(request)
            elif request.is_urgent and request.is_sent and not request.is_done:
                self._check_if_stuck(request, now)
        self.flush()
