"""Decides how long a worker repeats a commit that finds no room, instead of running the job again.

The jobs that would drain a full topic may need the slots or locks of those that wait. So all jobs
of a worker share one lease of waiting for full topics, and none waits during the next. None
waits for a full tenant, because the other tenants need its slot.
"""

import math


class RoomWait:
    def __init__(self, lease: float) -> None:
        self._lease = lease
        self._topic_full_since = -math.inf

    def may_wait(self, cause: str | None, since: float, now: float) -> bool:
        """`since` is the time of the first refusal of this commit."""
        shared = self._topic_full_since
        if cause == "topic_full":
            if now - shared > 2 * self._lease:
                shared = self._topic_full_since = now
            since = min(since, shared)
        return now - since < self._lease and cause != "tenant_full"

    def note_success(self) -> None:
        """A commit has found room after a wait."""
        self._topic_full_since = -math.inf
