"""Messages of topics, and the commands that answer them."""

import os
import socket
import time
from dataclasses import dataclass
from typing import Any

from ._arguments import Duration, millis, time_option, word
from ._io.transport import Transport
from ._jobs.reasons import fitted
from ._protocol.request import Request, Resend, waiting

ACK_IDS_MAX = 1024
_IDLE_BLOCK_MAX = 600.0
_WORKER_BYTES_MAX = 128


def idle_block() -> float:
    """Returns how long the FETCH of an idle worker waits.

    Each wait that ends costs the cluster writes to its disks. So the waits are long, and end at a
    whole minute, where those of all workers share these writes.
    """
    return _IDLE_BLOCK_MAX - time.time() % 60


def worker_name(suffix: bytes = b"") -> bytes:
    """Returns the host and the id of this process, for the history of its jobs."""
    pid = b":%d%s" % (os.getpid(), suffix)
    return socket.gethostname().encode(errors="replace")[: _WORKER_BYTES_MAX - len(pid)] + pid


@dataclass(frozen=True)
class Message:
    """One delivery of a message. It can be answered through any client, also in another process."""

    topic: bytes
    group: bytes | None
    """The consumer group, or None for the default one."""
    id: int
    attempt: int
    """The number of this delivery, from 1. Deliveries that ended without a failure count too."""
    body: bytes


@dataclass(frozen=True, kw_only=True)
class Published:
    """What a publication has done."""

    id: int
    """The id of the message. For a duplicate, it is that of the earlier message."""
    duplicate: bool
    """True if nothing was stored, because of `name`, `id` or `unique`."""


def receipt(message: Message) -> bytes:
    return b"%d@%d" % (message.id, message.attempt)


def _group(group: bytes | None) -> list[bytes]:
    return [] if group is None else [b"GROUP", group]


def ack_words(messages: list[Message]) -> list[bytes]:
    """The messages have the same topic and group."""
    return [b"ACK", messages[0].topic, *map(receipt, messages), *_group(messages[0].group)]


def nack_words(
    message: Message,
    *,
    delay: Duration | None = None,
    keep: bool = False,
    dead: bool = False,
    reason: str | None = None,
) -> list[bytes]:
    words = [b"NACK", message.topic, receipt(message), *_group(message.group)]
    words += time_option(b"DELAY", "delay", delay) + [b"KEEP"] * keep + [b"DEAD"] * dead
    return [*words, b"REASON", fitted(reason)] if reason else words


def extend_words(message: Message, lease: Duration) -> list[bytes]:
    words = [b"EXTEND", message.topic, receipt(message), *_group(message.group)]
    return [*words, b"LEASE", millis("lease", lease)]


@dataclass(frozen=True)
class Source:
    """A consumer group of a topic, with the options of FETCH."""

    topic: bytes
    group: bytes | None = None
    lease: Duration | None = None
    detached: bool = False

    @property
    def group_name(self) -> bytes:
        return self.group or b"default"

    def fetch(
        self,
        transport: Transport,
        count: int,
        wait: float,
        timeout: float,
        *,
        worker: bytes | None = None,
    ) -> Request:
        """Returns a request that gives its messages back if the caller has left.

        With the name of a `worker`, each row of the reply is a map with all details, and the caller
        must run suspects alone.
        """
        words = [b"FETCH", self.topic, *_group(self.group), b"COUNT", word(count)]
        words += time_option(b"LEASE", "lease", self.lease) + [b"DETACHED"] * self.detached
        request = waiting(
            words + ([b"FULL", b"ISOLATE", b"WORKER", worker] if worker else []), b"BLOCK", wait
        )

        def give_back(reply: list[Any] | None) -> None:
            for message in self.messages(reply):
                transport.clean_up(Request(nack_words(message, keep=True), Resend.REPEAT), timeout)

        request.undo = give_back
        return request

    def messages(self, reply: list[Any] | None) -> list[Message]:
        return [self.message(row) for row in reply or ()]

    def message(self, row: Any) -> Message:
        id, attempt, body = (row["id"], row["attempt"], row["body"]) if isinstance(row, dict) else row[:3]
        # The constructor of a frozen class is slow, and this runs for each job.
        message = object.__new__(Message)
        message.__dict__.update(topic=self.topic, group=self.group, id=id, attempt=attempt, body=body)
        return message


async def is_drained(transport: Transport, source: Source, timeout: float) -> bool:
    """Returns True if no message of a group is leased, and only paused ones are ready."""
    name = source.group_name
    info = await transport.send(Request([b"QINFO", source.topic], Resend.READ), timeout) or {}
    group = next((group for group in info.get("groups", ()) if group["group"] == name), None)
    if group is None or group["unacknowledged"]:
        # For a group that does not exist, FETCH raises the error.
        return group is None and name == b"default"
    ready = 0 if group.get("paused") else group["ready"]
    if ready and info.get("paused_tenants"):
        words = [b"QTENANTS", source.topic, b"GROUP", name, b"COUNT", b"10000"]
        tenants = await transport.send(Request(words, Resend.READ), timeout)
        return bool(ready == sum(tenant["ready"] for tenant in tenants if tenant["held_by"] == b"pause"))
    return not ready
