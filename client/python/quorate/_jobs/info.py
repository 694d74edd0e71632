"""What the cluster knows about a job: the maps of QGET and PEEK."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypeAlias, TypeVar

from .._arguments import shown

StoredState: TypeAlias = Literal["ready", "delayed", "leased", "dead"]
T = TypeVar("T")

_EPOCH = datetime.fromtimestamp(0, UTC)
_TEXTS = {"state", "reason", "waits_for", "held_by", "worker", "outcome", "kind", "no_redrive"}


@dataclass(frozen=True, kw_only=True)
class JobGroupInfo:
    """A job in one consumer group. Times are seconds, and what does not apply is None."""

    group: bytes
    id: int
    state: StoredState
    attempt: int | None
    failures: int
    reason: str | None
    reason_age: float | None
    due_in: float | None
    ttl: float | None
    """The rest of the lease, which the connection `client` of `node` holds."""
    node: int | None
    client: int | None
    dlq: bytes | None
    """The topic that holds the dead letter."""
    waits_for: str | None = None
    worker: str | None = None


@dataclass(frozen=True, kw_only=True)
class JobInfo:
    """A job that the cluster stores. Times are seconds, and what does not apply is None."""

    id: int
    """It changes when the job dies, and when a dead letter is retried."""
    first_id: int
    """The id that `publish` or `submit` has returned."""
    state: StoredState
    """The first of leased, ready, delayed and dead that a group has."""
    failures: int
    reason: str | None
    """Why it has failed last. The first line is the summary."""
    reason_age: float | None
    age: float | None
    key: bytes | None
    priority: int
    headers: dict[str, bytes]
    size: int
    body: bytes
    groups: list[JobGroupInfo]
    """The groups that have not settled the job."""
    tenant: bytes | None = None
    waits_for: str | None = None
    """Why a ready or delayed job does not run, such as `"key"`."""
    name: bytes | None = None
    worker: str | None = None
    """The host and the process that have the job now."""
    published_at: datetime | None = None
    parent_gone: bool = False
    """True for a child whose parent no longer exists, for example because it was cancelled."""
    unread: int = 0
    """The number of messages in its inbox that it has not received."""
    inbox_closed: bool = False
    """True if a `receive` with `or_close` has closed the inbox."""
    no_redrive: str | None = None
    """Why REDRIVE leaves this dead letter: `"unread"`, `"caught"` or `"cancelled"`."""


def job_info(row: dict[str, Any]) -> JobInfo:
    return from_row(JobInfo, row, groups=[from_row(JobGroupInfo, group) for group in row["groups"]])


def from_row(kind: type[T], row: dict[str, Any], **given: object) -> T:
    """Fills the fields of a dataclass from a reply, except for those that are given."""
    return kind(**{name: _converted(name, row.get(name)) for name in kind.__annotations__} | given)


def _converted(name: str, value: Any) -> Any:
    if name in ("parent_gone", "inbox_closed", "result_too_large"):
        return bool(value)
    if name in ("unread", "steps"):
        return value or 0
    if value is None:
        return None
    if name == "at" or name.endswith("_at"):
        return _EPOCH + timedelta(milliseconds=value)
    if name in ("age", "reason_age", "due_in", "ttl"):
        return value / 1000
    return shown(value) if name in _TEXTS else value
