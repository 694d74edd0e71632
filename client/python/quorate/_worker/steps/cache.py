"""The entries of jobs in the memory of a worker. It does no I/O.

Invariant: a `KnownEntries` has exactly the closed entries that its `mark` stands for. So only the
reply to QSTEPS with this mark may add to it, and it is outside of the cache until then.
"""

from collections import OrderedDict
from typing import Any, NamedTuple

_CACHE_BYTES_MAX = 32 << 20
# About the memory of an entry without its name, value and topic.
_STEP_BYTES, _OTHER_ENTRY_BYTES = 128, 320

JobKey = tuple[bytes, int]
"""The topic and the id. Two shards may use the same id."""


class Entry(NamedTuple):
    """Any entry but a step."""

    state: bytes
    value: Any
    topic: Any
    id: Any
    is_inbox_closed: bool
    body_crc: int | None


class Entries:
    """The entries of one job by name. Values stay encoded, so a handler cannot change them."""

    def __init__(self) -> None:
        self.steps: dict[bytes, bytes] = {}
        self.signals: dict[bytes, Entry] = {}
        """Sleeps are among them."""
        self.children: dict[bytes, Entry] = {}
        self.receives: dict[bytes, Entry] = {}
        self.messages: dict[bytes, Entry] = {}

    def add_rows(self, rows: list[Any]) -> None:
        """Takes maps of QSTEPS."""
        by_kind = {b"child": self.children, b"receive": self.receives, b"message": self.messages}
        for row in rows:
            if row["kind"] == b"step":
                self.steps[row["name"]] = row["value"]
            else:
                entries = by_kind.get(row["kind"], self.signals)
                entries[_name(row)] = Entry(
                    row["state"], row["value"], row["topic"], row["id"], "closed" in row, row.get("body_crc")
                )

    def add_all(self, other: Entries) -> None:
        self.steps.update(other.steps)
        self.signals.update(other.signals)
        self.children.update(other.children)
        self.receives.update(other.receives)
        self.messages.update(other.messages)


class KnownEntries(Entries):
    """The closed entries of one job, which QSTEPS with KNOWN need not send again."""

    mark = b"0"
    size_bytes = 0

    def after(self, reply: Any) -> KnownEntries:
        """Returns what is known after the reply to QSTEPS with `mark`."""
        known = self if reply["skipped"] else KnownEntries()
        known.mark = reply["mark"]
        closed = [row for row in reply["entries"] if row["state"] != b"open"]
        known.add_rows(closed)
        for row in closed:
            known.size_bytes += _STEP_BYTES if row["kind"] == b"step" else _OTHER_ENTRY_BYTES
            known.size_bytes += len(_name(row)) + len(row["value"] or b"") + len(row["topic"] or b"")
        return known


class EntryCache:
    """What a worker or an app knows of its jobs that wait. All methods need the mutex."""

    def __init__(self) -> None:
        self._jobs: OrderedDict[JobKey, KnownEntries] = OrderedDict()
        """The least recently used comes first."""
        self._size_bytes = 0

    def take(self, id: JobKey) -> KnownEntries | None:
        """Removes a job."""
        if known := self._jobs.pop(id, None):
            self._size_bytes -= known.size_bytes
        return known

    def put(self, id: JobKey, known: KnownEntries) -> None:
        self.take(id)
        if known.size_bytes:
            self._jobs[id] = known
            self._size_bytes += known.size_bytes
        while self._size_bytes > _CACHE_BYTES_MAX:
            self.take(next(iter(self._jobs)))


def _name(row: dict[str, bytes]) -> bytes:
    return row.get("label") or row["name"]
