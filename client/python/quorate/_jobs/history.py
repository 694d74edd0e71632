"""The events in the history of a topic: the maps of QHISTORY."""

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, TypeAlias

from .info import from_row

EventOutcome: TypeAlias = Literal["failed", "done", "dead", "removed", "expired"]
Send: TypeAlias = Callable[[list[bytes]], Awaitable[Any]]


@dataclass(frozen=True, kw_only=True)
class JobParent:
    """The job that has spawned another one."""

    topic: bytes
    id: int
    name: bytes
    """The name that the parent has given to `spawn`."""


@dataclass(frozen=True, kw_only=True)
class JobEntry:
    """A step, wait, child or message of a job, as it was when the job left its group."""

    kind: Literal["step", "signal", "sleep", "child", "message", "receive"]
    name: bytes
    state: Literal["open", "done", "failed", "timeout"]
    value: bytes | None
    """The first KiB of the stored form, which begins with `json:`, `bytes:` or `error:`."""
    size: int | None
    """The length of the whole value."""
    age: float | None
    """For how many seconds the entry had had this state."""
    topic: bytes | None
    """With `id`, it names a child."""
    id: int | None
    at: datetime | None = None
    """When the entry got this state."""


@dataclass(frozen=True, kw_only=True)
class JobEvent:
    """A failure or the end of a job, in one group. What does not apply is None or empty.

    An event `failed` has nothing from `headers` on.
    """

    outcome: EventOutcome
    first_id: int
    name: bytes | None
    tenant: bytes | None
    key: bytes | None
    group: bytes
    attempt: int
    """It is 0 if the job was never delivered."""
    worker: str | None
    """The host and the process that had the job."""
    reason: str | None
    published_at: datetime | None
    started_at: datetime | None
    ended_at: datetime
    headers: dict[str, bytes]
    body: bytes | None
    """It is None above 16 KiB, and for a dead letter that this user may not read."""
    size: int | None
    parent: JobParent | None
    steps: int
    """The number of the job's entries. `entries` has as many of them as fit into 64 KiB."""
    entries: list[JobEntry]
    dlq: bytes | None
    """The topic to which a dead letter has moved."""
    result: bytes | None = None
    """The stored form of the result, for a task or a worker with `results_in_history`."""
    result_too_large: bool = False
    """The result had more than 64 KiB, so the event does not have it."""
    unread: int = 0
    """The number of messages in the job's inbox that it has not received."""


async def rows(send: Send, command: bytes, topic: bytes, options: list[bytes]) -> AsyncIterator[Any]:
    """Yields the rows of all pages of a command with a cursor."""
    cursor = b"0"
    while True:
        cursor, page = await send([command, topic, b"CURSOR", cursor, *options])
        for row in page:
            yield row
        if cursor == b"0":
            return


async def newest_event(send: Send, topic: bytes, *options: bytes, bytes_max: int = 0) -> JobEvent | None:
    """Returns the newest event that matches, with its body and values cut to `bytes_max`."""
    cursor, only_one = b"0", [b"COUNT", b"1", b"MAXBODY", b"%d" % bytes_max]
    while True:
        cursor, page = await send([b"QHISTORY", topic, b"CURSOR", cursor, *options, *only_one])
        if page or cursor == b"0":
            return job_event(page[0]) if page else None


def job_event(row: dict[str, Any]) -> JobEvent:
    parent = row.get("parent") and from_row(JobParent, row["parent"])
    entries = [from_row(JobEntry, it, name=it.get("label") or it["name"]) for it in row.get("entries") or ()]
    return from_row(JobEvent, row, parent=parent, entries=entries, headers=row.get("headers") or {})
