"""Tells the cluster with QSERVE that a run serves its topics, so that a full one is listed too.

With 0 slots, it announces a stop. The end of the connection then counts against no job.
Nothing waits for it, and no refusal is reported.

All methods need the mutex, and none waits.
"""

import itertools
import math
from collections import deque

from .._arguments import option, word
from .._errors import Error, RefusedError, has_cause
from .._io.transport import Transport
from .._messages import Source, worker_name
from .._protocol.ports import clock
from .._protocol.request import Request, Resend

# A node holds each request for a shard without a leader, and jobs need the other places.
_BATCH_REQUESTS = 64
_FIRST_PAUSE = 1.0
_PAUSE_MAX = 30.0
_WITHDRAW_WITHIN = 3.0


class Presence:
    """A *round* sends QSERVE for the topics that the connection lacks: one first, then batches."""

    def __init__(self, transport: Transport, sources: list[Source], slots: int) -> None:
        """Begins the first round."""
        self._transport = transport
        self._sources = sources
        self._slots = slots
        self._number = next(it for it in itertools.count(1) if it not in transport.run_numbers)
        self.name = worker_name(b"" if self._number == 1 else b"#%d" % self._number)
        """FETCH must have the same, or the stop would not excuse the jobs of this run."""
        self._alarm = transport.runtime.alarm(self._begin_round)
        self._is_closed = False
        self._pause = _FIRST_PAUSE
        self._unsent: deque[Source] = deque()
        self._unanswered: dict[Request, Source] = {}
        self._for_next_round: list[Source] = []
        transport.run_numbers.add(self._number)
        transport.on_disconnect.append(self._on_new_connection)
        self._on_new_connection()

    def announce_stop(self) -> None:
        if self._slots:
            self._abandon_batch()
            self._slots, self._pause = 0, _FIRST_PAUSE
            self._unsent, self._for_next_round = deque(self._sources), []
            self._send_batch(len(self._sources))

    def close(self) -> None:
        """The requests that are on their way go on, but none is repeated."""
        self._is_closed, self._unanswered = True, {}
        self._transport.on_disconnect.remove(self._on_new_connection)
        self._transport.runtime.drop_alarm(self._alarm)
        self._transport.run_numbers.discard(self._number)

    def _on_new_connection(self) -> None:
        self._abandon_batch()
        self._for_next_round = list(self._sources)
        self._pause = _FIRST_PAUSE
        self._begin_round()

    def _abandon_batch(self) -> None:
        requests, self._unanswered = self._unanswered, {}
        self._unsent.clear()
        # From the end, because each of these calls sends the requests that are still queued.
        for request in reversed(requests):
            self._transport.abandon(request)

    def _begin_round(self) -> None:
        if not (self._is_closed or self._unanswered):
            self._unsent, self._for_next_round = deque(self._for_next_round), []
            self._send_batch(1)

    def _send_batch(self, count: int) -> None:
        sources = [self._unsent.popleft() for _ in range(min(count, len(self._unsent)))]
        self._unanswered = {self._request(source): source for source in sources}
        for request in list(self._unanswered):
            self._transport.start(request, math.inf if self._slots else _WITHDRAW_WITHIN, self._on_reply)

    def _request(self, source: Source) -> Request:
        words = [b"QSERVE", source.topic, self.name, word(self._slots), *option(b"GROUP", source.group)]
        request = Request(words, Resend.READ if self._slots else Resend.NEVER)
        request.is_optional = True
        return request

    def _on_reply(self, request: Request) -> None:
        source = self._unanswered.pop(request, None)
        if source is None:
            return
        if _will_last(request.error):
            self._abandon_batch()
            self._for_next_round.clear()
            return
        if request.error:
            self._for_next_round.append(source)
        if self._unanswered:
            return
        if self._unsent:
            self._send_batch(_BATCH_REQUESTS)
        elif self._for_next_round:
            self._alarm.set(clock() + self._pause)
            self._pause = min(2 * self._pause, _PAUSE_MAX)


def _will_last(error: Error | None) -> bool:
    """True for a refusal that no repetition ends, such as that of a missing right."""
    if not isinstance(error, RefusedError) or has_cause(error, "node_session_ended"):
        return False
    return error.code in ("ERR", "NOPERM")
