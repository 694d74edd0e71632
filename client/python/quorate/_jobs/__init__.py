"""Jobs as their callers see them, and the formats that all libraries share."""

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class DeadLetter:
    """Where and why a job has died."""

    topic: bytes
    group: bytes
    reason: str | None
    """That of its last failure. The first line is the summary."""
