"""Tells the cluster with QSERVE that a run serves its topics, so that a full one is listed too.

No job depends on this, so nothing waits for it, and no refusal is reported.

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
        self._name = worker_name(b"" if self._number == 1 else b"#%d" % self._number)
        self._alarm = transport.runtime.alarm(self._begin_round)
        self._is_stopped = False
        self._pause = _FIRST_PAUSE
        self._unsent: deque[Source] = deque()
        self._unanswered: dict[Request, Source] = {}
        self._for_next_round: list[Source] = []
        self._announced: set[Source] = set()
        """The topics that the present connection may serve."""
        transport.run_numbers.add(self._number)
        transport.on_disconnect.append(self._on_new_connection)
        self._on_new_connection()

    def stop(self) -> None:
        if self._is_stopped:
            return
        self._is_stopped = True
        transport = self._transport
        transport.on_disconnect.remove(self._on_new_connection)
        transport.runtime.drop_alarm(self._alarm)
        transport.run_numbers.discard(self._number)
        self._announced.update(source for request, source in self._unanswered.items() if request.is_sent)
        self._abandon_batch()
        for source in self._announced:
            transport.start(self._request(source, 0), _WITHDRAW_WITHIN, lambda _: None)

    def _on_new_connection(self) -> None:
        self._abandon_batch()
        self._announced.clear()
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
        if not (self._is_stopped or self._unanswered):
            self._unsent, self._for_next_round = deque(self._for_next_round), []
            self._send_batch(1)

    def _send_batch(self, count: int) -> None:
        sources = [self._unsent.popleft() for _ in range(min(count, len(self._unsent)))]
        self._unanswered = {self._request(source, self._slots): source for source in sources}
        for request in list(self._unanswered):
            self._transport.start(request, math.inf, self._on_reply)

    def _request(self, source: Source, slots: int) -> Request:
        words = [b"QSERVE", source.topic, self._name, word(slots), *option(b"GROUP", source.group)]
        request = Request(words, Resend.READ if slots else Resend.NEVER)
        request.is_optional = True
        return request

    def _on_reply(self, request: Request) -> None:
        source = self._unanswered.pop(request, None)
        if source is None:
            return
        if _will_last(request.error):
            self._abandon_rest()
            return
        if request.sent_at:
            self._announced.add(source)
        if request.error:
            self._for_next_round.append(source)
        if self._unanswered:
            return
        if self._unsent:
            self._send_batch(_BATCH_REQUESTS)
        elif self._for_next_round:
            self._alarm.set(clock() + self._pause)
            self._pause = min(2 * self._pause, _PAUSE_MAX)

    def _abandon_rest(self) -> None:
        self._announced.update(self._unanswered.values())
        self._abandon_batch()
        self._for_next_round.clear()


def _will_last(error: Error | None) -> bool:
    """True for a refusal that no repetition ends, such as that of a missing right."""
    if not isinstance(error, RefusedError) or has_cause(error, "node_session_ended"):
        return False
    return error.code in ("ERR", "NOPERM")
