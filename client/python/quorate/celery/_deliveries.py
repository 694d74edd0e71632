"""Fetches the stored messages of a channel's queues, renews their leases, and sends the answers.

Messages are fetched DETACHED, so a task keeps its message when the worker's node fails.

Invariants:
- Consumers have at most the prefetch count of unanswered messages.
- Only the consumers' thread starts a FETCH, so a blocked worker takes no further messages.
- A fetched message that no consumer takes soon goes back to its queue, without a failure.

Priorities count across queues. Only a FETCH shows the priority of a queue's next message, so a
message goes back too if another queue probably has one that comes before it.
"""

import bisect
import functools
import itertools
import logging
import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from .._arguments import shown
from .._errors import ClosedError, is_transient
from .._io.threads import run
from .._leases import Lease
from .._messages import ACK_IDS_MAX, Message, Source, ack_words, extend_words, idle_block, nack_words
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from ._envelope import Envelope, decode, delay_of, priority_of
from ._inbox import Inbox

_FETCH_COUNT_MAX = 256
_CLOSE_WITHIN = 6.0
_ERROR_PAUSE = 1.0
_UNTAKEN_FOR = 1.0
# A queue that waits behind others is asked so often whether it has a more urgent message.
_PROBE_INTERVAL = 1.0
# A task that arrives earlier than this goes back. It covers clocks that differ a little.
_EARLY_MAX = 2.0

log = logging.getLogger("quorate")
_tags = itertools.count(1)


class Prefetch:
    """The `qos` of a channel. For `worker_disable_prefetch`, Celery replaces `can_consume`."""

    def __init__(self) -> None:
        self.prefetch_count = 0
        self.unanswered: dict[int, tuple[Message, Lease]] = {}

    def can_consume(self) -> bool:
        return not self.prefetch_count or len(self.unanswered) < self.prefetch_count

    def room(self) -> int:
        if not self.can_consume():
            return 0
        return self.prefetch_count - len(self.unanswered) if self.prefetch_count else _FETCH_COUNT_MAX


@dataclass(eq=False)
class _Consumer:
    source: Source
    no_ack: bool
    callback: Callable[[Envelope], object]
    place: bytes | int
    """Orders the queues for messages of equal priority. Queues with the same place take turns."""
    priority: int | None = None
    """The probable priority of the next message, if the queue is known to be busy."""
    probe_at: float = 0.0
    is_busy: bool = True
    """The queue probably has more messages."""
    fetch: Request | None = None
    promised: int = 0
    """The part of the prefetch count that its FETCH will probably use."""
    fetch_at: float = 0.0

    @property
    def rank(self) -> tuple[int, bytes | int]:
        return self.priority or 0, self.place


class _Fetched(NamedTuple):
    consumer: _Consumer
    message: Message
    envelope: Envelope
    at: float
    priority: int


class Deliveries:
    """A source of the inbox. The methods that a channel calls take the mutex themselves."""

    def __init__(self, inbox: Inbox, prefetch: Prefetch, order: str | None) -> None:
        """`order` is kombu's `queue_order_strategy`."""
        self._inbox = inbox
        self._order = order
        self._prefetch = prefetch
        self._settings = inbox.settings
        self._untaken_for = min(_UNTAKEN_FOR, self._settings.lease / 3)
        self._consumers: dict[str, _Consumer] = {}
        """By their tags, in the order of their next turns."""
        self._fetched: deque[_Fetched] = deque()
        self._reasons: dict[int, str] = {}
        self._acks: dict[bytes, list[Message]] = {}
        """For each topic with an ACK on its way, the next batch."""
        with inbox.mutex:
            self._alarm = inbox.transport.runtime.alarm(self._on_alarm)
            inbox.sources.append(self)

    def consume(self, tag: str, topic: str, no_ack: bool, callback: Callable[[Envelope], object]) -> None:
        with self._inbox.mutex:
            source = self._source(topic)
            places: dict[str | None, bytes | int] = {"sorted": source.topic, "priority": next(_tags)}
            self._consumers[tag] = _Consumer(source, no_ack, callback, places.get(self._order, 0))
            self._inbox.wake()

    def cancel(self, tag: str) -> None:
        with self._inbox.mutex:
            consumer = self._consumers.pop(tag, None)
            if consumer and consumer.fetch:
                self._inbox.transport.end_wait(consumer.fetch)
            self._return_untaken()

    def get(self, topic: str, no_ack: bool) -> Envelope | None:
        source, transport, timeout = self._source(topic), self._inbox.transport, self._settings.timeout
        while reply := run(transport.send(source.fetch(transport, 1, 0, timeout), timeout)):
            (message,) = source.messages(reply)
            with self._inbox.mutex:
                if envelope := self._open(message):
                    return self._hand_over(message, envelope, no_ack, clock())
        return None

    def ack(self, tag: int) -> None:
        with self._inbox.mutex:
            if message := self._release(tag):
                self._ack(message)

    def note_reason(self, tag: int, reason: str) -> None:
        """Keeps a reason for the case that the message is rejected."""
        with self._inbox.mutex:
            if tag in self._prefetch.unanswered:
                self._reasons[tag] = reason

    def reject(self, tag: int, requeue: bool, reason: str | None) -> None:
        """With `requeue`, this is a failure. So a task cannot kill its process for ever."""
        with self._inbox.mutex:
            reason = self._reasons.get(tag) or reason or "the consumer has rejected the message"
            if message := self._release(tag):
                self._answer(nack_words(message, dead=not requeue, reason=reason))

    def return_all(self) -> None:
        """Gives the unanswered messages back, without a failure."""
        with self._inbox.mutex:
            for message in filter(None, map(self._release, list(self._prefetch.unanswered))):
                self._answer(nack_words(message, keep=True))

    def close(self) -> None:
        with self._inbox.mutex:
            for tag in list(self._consumers):
                self.cancel(tag)
            self.return_all()
        # In a forked child, the requests of the parent never end.
        if not self._inbox.transport.is_closed:
            run(self._inbox.transport.settle(clock() + _CLOSE_WITHIN))
        with self._inbox.mutex:
            self._inbox.transport.runtime.drop_alarm(self._alarm)
            self._inbox.sources.remove(self)

    def is_ready(self) -> bool:
        return bool(self._fetched) and self._prefetch.can_consume()

    def take(self) -> Callable[[], object]:
        consumer, message, envelope, at, _ = self._fetched.popleft()
        return functools.partial(consumer.callback, self._hand_over(message, envelope, consumer.no_ack, at))

    def refill(self) -> None:
        """Shares the room among the busy queues. The next messages of an idle one may exceed it."""
        room = self._prefetch.room() - len(self._fetched)
        if room <= 0:
            return
        consumers, now = self._consumers, clock()
        room -= sum(consumer.promised for consumer in consumers.values())
        busy = [consumer for consumer in consumers.values() if consumer.is_busy]
        best = min((consumer.rank for consumer in busy), default=None)
        sharing = sum(consumer.rank == best and not consumer.fetch for consumer in busy)
        share = min(math.ceil(room / max(sharing, 1)), _FETCH_COUNT_MAX)
        # The best queues come last, because they use all the room.
        turns = sorted(consumers.items(), key=lambda item: item[1].is_busy and item[1].rank == best)
        for tag, consumer in turns:
            if room <= 0 or consumer.fetch or now < consumer.fetch_at:
                continue
            if best is None or consumer.rank <= best:
                count = min(share, room) if consumer.is_busy else math.ceil(share / len(consumers))
                self._fetch(consumer, count)
                room -= consumer.promised
                consumers[tag] = consumers.pop(tag)
            elif (0, consumer.place) <= best and now >= consumer.probe_at:
                self._fetch(consumer, 1)

    def _source(self, topic: str) -> Source:
        return Source(topic.encode(), lease=self._settings.lease, detached=True)

    def _fetch(self, consumer: _Consumer, count: int) -> None:
        # A FETCH that waits must not hold room that another queue could use.
        waits = not consumer.is_busy or len(self._consumers) == 1
        consumer.promised = 0 if waits else count
        if waits:
            consumer.is_busy, consumer.priority = False, None
        transport, timeout = self._inbox.transport, self._settings.timeout
        consumer.fetch = request = consumer.source.fetch(
            transport, count, idle_block() if waits else 0, timeout
        )
        transport.clean_up(request, timeout, functools.partial(self._on_fetched, consumer, count))

    def _on_fetched(self, consumer: _Consumer, count: int, request: Request) -> None:
        messages, now, error = consumer.source.messages(request.reply), clock(), request.error
        consumer.fetch, consumer.promised, consumer.is_busy = None, 0, len(messages) == count
        consumer.priority, consumer.probe_at = None, now + _PROBE_INTERVAL
        self._admit(consumer, messages, now)
        if consumer not in self._consumers.values():
            self._return_untaken()
            return
        if messages:
            self._alarm.set(now + self._untaken_for)
        if error:
            consumer.fetch_at = now + _ERROR_PAUSE
            self._alarm.set(consumer.fetch_at)
            if is_transient(error):
                topic = shown(consumer.source.topic)
                log.warning("cannot fetch tasks of %r, and will try again: %s", topic, error)
            else:
                self._inbox.fail(error)
        self._inbox.wake()

    def _admit(self, consumer: _Consumer, messages: list[Message], now: float) -> None:
        ranks = [other.rank for other in self._consumers.values() if other.priority is not None]
        outranked = []
        for message in messages:
            if envelope := self._open(message):
                fetched = _Fetched(consumer, message, envelope, now, priority_of(envelope))
                if consumer.is_busy:
                    consumer.priority = fetched.priority
                if ranks and min(ranks) < (fetched.priority, consumer.place):
                    outranked.append(fetched)
                else:
                    bisect.insort(self._fetched, fetched, key=lambda entry: entry.priority)
        for fetched in outranked:
            self._give_back(fetched)

    def _give_back(self, fetched: _Fetched) -> None:
        """Its queue is busy now, so that room is kept for its next FETCH."""
        consumer = fetched.consumer
        # Another worker may get the message. A FETCH that waits would then stop all later queues.
        waits = consumer.fetch and not consumer.promised
        if not waits and (consumer.priority is None or fetched.priority < consumer.priority):
            consumer.is_busy, consumer.priority = True, fetched.priority
        self._answer(nack_words(fetched.message, keep=True))

    def _open(self, message: Message) -> Envelope | None:
        """Returns the envelope of a message that is due, and answers any other message."""
        envelope = decode(message.body)
        if envelope is None:
            log.warning(
                "message %d of %r is not from Celery, and is rejected", message.id, shown(message.topic)
            )
            self._answer(nack_words(message, dead=True, reason="the message is not from Celery"))
        elif (delay := delay_of(envelope)) > _EARLY_MAX:
            self._answer(nack_words(message, delay=delay, keep=True))
            return None
        return envelope

    def _hand_over(self, message: Message, envelope: Envelope, no_ack: bool, fetched_at: float) -> Envelope:
        tag = envelope["properties"]["delivery_tag"] = next(_tags)
        envelope["properties"]["delivery_info"]["redelivered"] = message.attempt > 1
        if no_ack:
            self._ack(message)
        else:
            keeper, ttl = self._inbox.keeper, self._settings.lease
            lease = Lease(keeper, extend_words(message, ttl), ttl, fetched_at)
            keeper.keep(lease)
            self._prefetch.unanswered[tag] = message, lease
        return envelope

    def _release(self, tag: int) -> Message | None:
        if tag not in self._prefetch.unanswered:
            return None
        message, lease = self._prefetch.unanswered.pop(tag)
        self._reasons.pop(tag, None)
        if lease.loss:
            log.warning(
                "message %d of %r was purged or removed, or has lost its lease and may run twice",
                message.id,
                shown(message.topic),
            )
        self._inbox.keeper.end(lease, "the message is answered")
        if not self._inbox.is_in_event_loop:
            self._inbox.wake()
        return message

    def _on_alarm(self) -> None:
        self._return_untaken()
        if self._fetched:
            self._alarm.set(min(fetched.at for fetched in self._fetched) + self._untaken_for)
        for consumer in self._consumers.values():
            if consumer.fetch_at > clock():
                self._alarm.set(consumer.fetch_at)
        self._inbox.wake()

    def _return_untaken(self) -> None:
        """Returns the fetched messages that have waited too long, or have lost their consumer."""
        waiting, self._fetched, limit = self._fetched, deque(), clock() - self._untaken_for
        for fetched in waiting:
            if fetched.at > limit and fetched.consumer in self._consumers.values():
                self._fetched.append(fetched)
            else:
                self._give_back(fetched)

    def _ack(self, message: Message) -> None:
        if message.topic in self._acks:
            self._acks[message.topic].append(message)
        else:
            self._acks[message.topic] = []
            self._answer(ack_words([message]))

    def _answer(self, words: list[bytes]) -> None:
        # An answer names its delivery, so it can be repeated until the longest outage is over.
        self._inbox.transport.clean_up(Request(words, Resend.REPEAT), math.inf, self._on_answered)

    def _on_answered(self, request: Request) -> None:
        command, topic = request.words[:2]
        if request.error and not isinstance(request.error, ClosedError):
            log.warning("tasks of %r may run again: %s", shown(topic), request.error)
        if command == b"ACK" and (batch := self._acks.pop(topic)):
            self._acks[topic] = batch[ACK_IDS_MAX:]
            self._answer(ack_words(batch[:ACK_IDS_MAX]))
