"""Decides how long a worker repeats a commit that finds no room, instead of running the job again.

The jobs that would drain a full topic may need the places or locks of those that wait. So all jobs
of a worker share one lease of waiting for full topics, and none waits during the next. None
waits for a full tenant, because the other tenants need its place.
"""

import math

from ._errors import RefusedError, has_cause
from ._protocol.ports import clock


class RoomWait:
    def __init__(self, lease: float) -> None:
        self._lease = lease
        self._topic_full_since = -math.inf

    def may_wait(self, refusal: RefusedError, since: float) -> bool:
        """`since` is the time of the first refusal of this commit."""
        now, shared = clock(), self._topic_full_since
        if has_cause(refusal, "topic_full"):
            if now - shared > 2 * self._lease:
                shared = self._topic_full_since = now
            since = min(since, shared)
        return now - since < self._lease and not has_cause(refusal, "tenant_full")

    def note_success(self) -> None:
        """A commit has found room after a wait."""
        self._topic_full_since = -math.inf
