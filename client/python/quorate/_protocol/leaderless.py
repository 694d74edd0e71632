"""Keeps the repetitions for shards without a leader from taking the places of all other requests.

A node holds such a request for 0.6 s before it refuses it again.
"""

import re
from collections import Counter, deque

from .request import Request

_SENT_MAX = 224
_SHARD = re.compile(r"shard (\d+) has no leader")


def leaderless_shard(refusal: str) -> int | None:
    """Returns the shard for which the node has found no leader."""
    found = _SHARD.search(refusal)
    return int(found[1]) if found else None


class Leaderless:
    """The shards share the places equally, so that a lost one delays none that has an election."""

    def __init__(self) -> None:
        self._queues: dict[int, deque[Request]] = {}
        self._sent: Counter[int] = Counter()

    def __bool__(self) -> bool:
        return bool(self._queues)

    def add(self, shard: int, request: Request) -> None:
        self._queues.setdefault(shard, deque()).append(request)

    def take(self) -> Request | None:
        for shard, queue in self._queues.items():
            if self._sent[shard] * len(self._queues) < _SENT_MAX:
                request = queue.popleft()
                if not queue:
                    del self._queues[shard]
                return request
        return None

    def note_sent(self, request: Request) -> None:
        if request.leaderless_shard is not None:
            self._sent[request.leaderless_shard] += 1

    def note_reply(self, request: Request) -> None:
        if request.leaderless_shard is not None:
            self._sent[request.leaderless_shard] -= 1
            request.leaderless_shard = None
