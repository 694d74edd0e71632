"""What the cluster knows about a tenant: the maps of QTENANTS."""

from dataclasses import dataclass
from typing import Any

from ._jobs.info import from_row


@dataclass(frozen=True, kw_only=True)
class TenantInfo:
    """A tenant of a topic, in one consumer group. Times are seconds, and None means no limit."""

    tenant: bytes
    ready: int
    delayed: int
    leased: int
    age: float | None
    """For how long its oldest ready job has been ready, if that is known."""
    rate: tuple[int, float] | None
    max_leased: int | None
    max_length: int | None
    held_by: str | None
    """`"pause"`, `"rate"` or `"maxleased"` while it gets no further delivery."""


def tenant_info(row: dict[str, Any]) -> TenantInfo:
    rate = row["rate"] and (row["rate"][0], row["rate"][1] / 1000)
    return from_row(TenantInfo, row, rate=rate, max_leased=row["maxleased"], max_length=row["maxlen"])
