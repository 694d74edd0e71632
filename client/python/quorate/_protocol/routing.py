"""Finds the shard of a name, and the rule by which a command may be sent again."""

import re
from binascii import crc_hqx

from .._errors import UsageError
from .commands import FLAGS, READS, TOPIC_COMMANDS, WAIT_OPTIONS, WRITES, names
from .commands import WORDS_PER_KEY as WORDS_PER_KEY
from .request import Request, Resend

_SLOTS = 16_384
_TIME = re.compile(rb"(\d{1,19})(ms|s|m|h|d|)")
_UNIT_MS = {b"": 1, b"ms": 1, b"s": 1000, b"m": 60_000, b"h": 3_600_000, b"d": 86_400_000}
_ADVICE = {
    **dict.fromkeys(names("AUTH HELLO QUIT RESET SESSION"), "the client manages its connection"),
    b"SELECT": "create a client with the database in its URL, as in quorate://host/1",
    **dict.fromkeys(names("MULTI EXEC DISCARD WATCH UNWATCH"), "use Transaction and commit()"),
    **dict.fromkeys(names("SUB UNSUB"), "use worker() or fetch()"),
    **dict.fromkeys(names("SUBSCRIBE PSUBSCRIBE SSUBSCRIBE"), "use a Redis client for live messages"),
}


def tag_of(name: bytes) -> bytes:
    """Returns the part of a name that selects its shard, as in Redis Cluster."""
    tag, brace, _ = name.partition(b"{")[2].partition(b"}")
    return tag if tag and brace else name


def shard_of(name: bytes, shards: int) -> int:
    return 0 if shards == 1 else crc_hqx(tag_of(name), 0) % _SLOTS * shards // _SLOTS


def topic_name(topic: bytes) -> bytes:
    """Returns the name that selects the shard of a topic. Dead letters stay with their topic."""
    return topic.removesuffix(b".dlq")


def prefix_beside(topic: bytes) -> bytes:
    """Returns how names begin that have the shard of a topic, and the prefix of its user."""
    return topic if tag_of(topic) != topic else b"%s{%s}" % (topic, topic_name(topic))


def name_in(words: list[bytes]) -> bytes:
    """Returns the name that selects the shard of a command, or nothing."""
    command = words[0].upper()
    if len(words) < 2 or command in (b"PUBLISH", b"SPUBLISH", b"SELECT"):
        return b""
    return topic_name(words[1]) if command in TOPIC_COMMANDS else words[1]


def split(words: list[bytes], shards: int) -> list[list[bytes]]:
    """Splits a command of `WORDS_PER_KEY` into one for each shard."""
    step = WORDS_PER_KEY[words[0].upper()]
    if shards == 1 or len(words) == 1 or (len(words) - 1) % step:
        return [words]
    parts: dict[int, list[bytes]] = {}
    for at in range(1, len(words), step):
        parts.setdefault(shard_of(words[at], shards), words[:1]).extend(words[at : at + step])
    return list(parts.values())


def request_for(words: list[bytes]) -> Request:
    """Returns the request for any command. One that this client does not know is never repeated."""
    command = words[0].upper()
    if command in _ADVICE:
        raise UsageError(f"{command.decode()} cannot be sent with call(): {_ADVICE[command]}")
    options = _options(words) if command in WAIT_OPTIONS or command in (b"UNLOCK", b"RENEW") else {}
    wait, wait_index = 0.0, 0
    for name in WAIT_OPTIONS.get(command, ()):
        at = options.get(name, len(words))
        time = _TIME.fullmatch(words[at].lower()) if at < len(words) else None
        if time and int(time[1]):
            # FILL is also the time for the caller's work, so it does not shrink.
            wait, wait_index = int(time[1]) * _UNIT_MS[time[2]] / 1000, 0 if name == b"FILL" else at
    resend = _resend(command, words, options, wait)
    return Request(words, resend, name_in(words), wait=wait, wait_index=wait_index)


def _options(words: list[bytes]) -> dict[bytes, int]:
    """Returns the position behind each option of a command that has one name before them."""
    options, at = {}, 2
    while at < len(words):
        name = words[at].upper()
        options[name] = at + 1
        at += 1 if name in FLAGS else 3 if name == b"WITHIN" else 2
    return options


def _resend(command: bytes, words: list[bytes], options: dict[bytes, int], wait: float) -> Resend:
    if command in READS:
        return Resend.READ
    if command == b"KEEPALIVE" or (command == b"LOCK" and b"OWNER" in options):
        return Resend.REPEAT
    if command == b"FETCH" and (wait or b"DETACHED" not in options):
        # The messages of a lost reply are delivered again. In a session, a request that waits
        # would hold back all later writes.
        return Resend.READ
    if command in (b"UNLOCK", b"RENEW") and not options.keys() & {b"OWNER", b"TOKEN"}:
        return Resend.NEVER
    if command in (b"NACK", b"EXTEND") and b"@" not in b"".join(words[2:3]):
        return Resend.NEVER
    return Resend.SESSION if command in WRITES else Resend.NEVER
