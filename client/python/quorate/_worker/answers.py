"""Sends the answers of a worker: ACKs in batches, and NACKs one by one.

An answer names its delivery, so a repetition changes nothing and needs no session. All methods need
the mutex, and none waits.
"""

import logging
from collections.abc import Callable
from dataclasses import replace

from .._arguments import shown
from .._errors import ClosedError
from .._io.transport import Transport
from .._messages import ACK_IDS_MAX, Message, ack_words, nack_words
from .._protocol.request import Request, Resend
from .rules.outcome import Nack

_SMALL_BODY = 1024

log = logging.getLogger("quorate")


class Answers:
    def __init__(
        self, transport: Transport, topic: bytes, timeout: float, on_answered: Callable[[], None]
    ) -> None:
        self.unanswered = 0
        """The number of requests that are on their way."""
        self.acks: list[Message] = []
        """The next batch."""
        self._transport = transport
        self._topic = topic
        self._timeout = timeout
        self._on_answered = on_answered
        self._unanswered_acks = 0

    def ack(self, delivery: Message, is_urgent: bool) -> None:
        """Only one ACK is on its way, unless one is urgent. Later jobs form the next batch."""
        self.acks.append(delivery if len(delivery.body) < _SMALL_BODY else replace(delivery, body=b""))
        if is_urgent or not self._unanswered_acks:
            self.send_acks()

    def nack(self, delivery: Message, nack: Nack) -> None:
        def on_reply(request: Request) -> None:
            if request.reply and request.reply["dropped"]:
                log.warning(
                    "job %d of %r will be dropped, because its ttl expires before it can run again; "
                    "configure_topic with on_expiry='dead' keeps such jobs as dead letters",
                    delivery.id,
                    shown(self._topic),
                )
            self._warn_of_error(request)

        words = nack_words(delivery, delay=nack.delay, keep=nack.keep, dead=nack.dead, reason=nack.reason)
        self._send([*words, *[b"BACKOFF"] * nack.backoff, b"FULL"], on_reply)

    def send_acks(self) -> None:
        """Sends the next batch now, if there is one."""
        if not self.acks:
            return
        batch, self.acks = self.acks[:ACK_IDS_MAX], self.acks[ACK_IDS_MAX:]
        count = len(batch)

        def on_reply(request: Request) -> None:
            self._warn_of_error(request)
            if not request.error and not request.maybe_applied and request.reply < count:
                late, why = count - request.reply, "they were removed, or their leases had expired"
                log.warning("%d jobs of %r were acknowledged too late: %s", late, shown(self._topic), why)
            self._unanswered_acks -= 1
            if not self._unanswered_acks:
                self.send_acks()

        self._unanswered_acks += 1
        self._send(ack_words(batch), on_reply)

    def _send(self, words: list[bytes], on_reply: Callable[[Request], None]) -> None:
        def finish(request: Request) -> None:
            self.unanswered -= 1
            on_reply(request)
            self._on_answered()

        self.unanswered += 1
        self._transport.clean_up(Request(words, Resend.REPEAT), self._timeout, finish)

    def _warn_of_error(self, request: Request) -> None:
        if request.error and not isinstance(request.error, ClosedError):
            log.warning("jobs of %r may run again: %s", shown(self._topic), request.error)
