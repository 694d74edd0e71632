"""Decides how many jobs a worker fetches ahead, and when such a job may begin.

A worker fetches ahead as many jobs as it has ended quickly in the last moment. It fetches none
under a RATE or MAXLEASED, of the topic or of a tenant. These count deliveries, so jobs that wait
here would later begin faster than the rate, or would use the slots of idle workers.

Among tenants, the slow jobs of each batch would fill the handlers. So two more rules apply:

- The worker fetches nothing ahead while a slow job runs, and for some time after it.
- A job that was fetched ahead begins beside another one of its tenant only if this tenant has just
  ended a quick job.
"""

import math
from collections import deque
from collections.abc import Iterable
from typing import Any, NamedTuple, Protocol

PREFETCH_MAX = 512
_FETCH_COUNT_MAX = 1024
_RECENT = 0.1
_QUICK_JOB = 0.05
# A batch can bring a worker a slow job beyond the share of its tenant. After a slow job, the worker
# fetches nothing ahead for so many times as long, so that such jobs take little of its time.
_PAUSE_PER_SLOW_TIME = 20
_QUICK_TENANTS_MAX = 1024
_ASK_LIMITS_AFTER = 1.0
_TOPIC_LIMITS = ("rate", "maxleased", "tenant_rate", "tenant_maxleased")


class RunningJob(Protocol):
    tenant: bytes | None
    begun_at: float


class Limits(NamedTuple):
    has_tenants: bool
    has_limit: bool


def limits_in(info: dict[str, Any], group: bytes) -> Limits:
    """Reads the reply to QINFO."""
    has_limit = any(map(info.get, _TOPIC_LIMITS))
    if has_tenants := bool(info.get("tenants")):
        has_limit |= bool(info.get("tenants_with_rate"))
        has_limit |= any(it["group"] == group and it.get("tenants_with_maxleased") for it in info["groups"])
    return Limits(has_tenants, has_limit)


def fetch_count(free: int, ready: int, ahead: int) -> int:
    """Returns 0 while half of the jobs ahead are left, so that each FETCH gets a large batch."""
    return min(free + ahead - ready, _FETCH_COUNT_MAX) if ready < free + (ahead + 1) // 2 else 0


class Prefetch:
    """Each argument `running` has the oldest job first."""

    def __init__(self) -> None:
        self.has_tenants = False
        self._quick_ends: deque[float] = deque(maxlen=PREFETCH_MAX)
        self._quick_tenants: dict[bytes | None, float] = {}
        """When each tenant last ended a quick job. Jobs without a tenant count as one tenant."""
        self._paused_until = 0.0
        self._unlimited_until = 0.0
        self._ask_limits_at = 0.0

    def note_tenant(self) -> None:
        """A fetched job has a tenant. QINFO shows no tenants at a moment when they have no jobs."""
        self.has_tenants = True

    def note_end(self, tenant: bytes | None, begun_at: float, now: float) -> None:
        if now - begun_at >= _QUICK_JOB:
            self._paused_until = max(self._paused_until, now + (now - begun_at) * _PAUSE_PER_SLOW_TIME)
            return
        self._quick_ends.append(now)
        if self.has_tenants:
            if len(self._quick_tenants) >= _QUICK_TENANTS_MAX:
                self._quick_tenants.clear()
            self._quick_tenants[tenant] = now

    def should_ask_limits(self, now: float, running: Iterable[RunningJob]) -> bool:
        """After True, the caller must send QINFO, and then call `note_limits`."""
        if now < self._ask_limits_at or not self._count_without_limits(now, running):
            return False
        self._ask_limits_at = math.inf
        return True

    def note_limits(self, limits: Limits | None, now: float) -> None:
        self._ask_limits_at = now + _ASK_LIMITS_AFTER
        if limits:
            self.has_tenants = limits.has_tenants
            self._unlimited_until = 0.0 if limits.has_limit else self._ask_limits_at + _ASK_LIMITS_AFTER

    def count(self, now: float, running: Iterable[RunningJob]) -> int:
        """Returns how many jobs to fetch ahead."""
        return self._count_without_limits(now, running) if now < self._unlimited_until else 0

    def held_until(self, tenant: bytes | None, now: float, running: Iterable[RunningJob]) -> float | None:
        """Returns None if a job that was fetched ahead may begin.

        Otherwise it waits for a running job of its tenant, which is slow from the returned time on.
        """
        if not self.has_tenants or now - self._quick_tenants.get(tenant, -math.inf) < _RECENT:
            return None
        return next((job.begun_at + _QUICK_JOB for job in running if job.tenant == tenant), None)

    def _count_without_limits(self, now: float, running: Iterable[RunningJob]) -> int:
        while self._quick_ends and self._quick_ends[0] < now - _RECENT:
            self._quick_ends.popleft()
        if self.has_tenants:
            oldest = next(iter(running), None)
            if now < self._paused_until or (oldest and now - oldest.begun_at >= _QUICK_JOB):
                return 0
        return len(self._quick_ends)
