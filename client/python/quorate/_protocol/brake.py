"""Spreads the repetitions of many requests over time, so that they do not delay a recovery."""

import math
import random

_BATCH_REQUESTS = 64
_BATCH_INTERVAL = 0.025
# Without this limit, requests whose callers have left would delay the others more and more.
_DELAY_MAX = 3.0


class Brake:
    """Assigns requests to batches. The first batch has no delay."""

    def __init__(self) -> None:
        self._due_at = -math.inf
        self._requests = 0

    def next_time(self, now: float) -> float:
        """Returns when one more request may be sent again."""
        if self._due_at + _BATCH_INTERVAL < now:
            self._due_at, self._requests = now, 0
        if self._due_at > now + _DELAY_MAX:
            return now + _DELAY_MAX * random.SystemRandom().uniform(0.5, 1)
        if self._requests >= _BATCH_REQUESTS:
            self._due_at += _BATCH_INTERVAL * random.SystemRandom().uniform(0.5, 1)
            self._requests = 0
        self._requests += 1
        return self._due_at
