"""The stored form of a message: kombu's dictionary as JSON, as on its other transports."""

from datetime import UTC, datetime
from typing import Any

from kombu.utils import json

Envelope = dict[str, Any]

_DELAY_MAX = 400 * 86_400


def encode(envelope: Envelope) -> str:
    return str(json.dumps(envelope))


def decode(body: bytes) -> Envelope | None:
    """Returns None for a message that is not from kombu."""
    try:
        envelope: Envelope = json.loads(body)
        parts = (envelope["headers"], envelope["properties"]["delivery_info"])
    except ValueError, TypeError, KeyError, RecursionError:
        return None
    return envelope if all(isinstance(part, dict) for part in parts) else None


def priority_of(envelope: Envelope) -> int:
    """0 comes first, and 9 last."""
    try:
        return min(max(int(envelope["properties"]["priority"]), 0), 9)
    except KeyError, TypeError, ValueError, OverflowError:
        return 0


def delay_of(envelope: Envelope) -> float:
    """Returns the seconds until the task's ETA, but at most the longest delay of a message."""
    eta = envelope["headers"].get("eta")
    if not isinstance(eta, str):
        return 0
    try:
        due = datetime.fromisoformat(eta.replace("Z", "+00:00"))
    except ValueError:
        return 0  # The worker knows more formats, and reports a wrong one.
    # A worker reads a time without a zone as UTC too.
    due = due.replace(tzinfo=due.tzinfo or UTC)
    return min(max((due - datetime.now(UTC)).total_seconds(), 0), _DELAY_MAX)
