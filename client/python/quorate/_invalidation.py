"""Keeps a running computation from storing an old value. Other libraries share this format.

`invalidate` writes a *marker* beside the key. A computation stores its value only if the version of
the marker is still the one from its start. docs/coding/writing-a-library.md has the rules.
"""

from ._errors import RefusedError, has_cause
from ._protocol.routing import tag_of

MARKER_TTL = 24 * 3600


def marker_of(key: bytes) -> bytes:
    """Returns a name that has the shard of the key, and the prefix of its user."""
    return (key if tag_of(key) != key else b"%s{%s}" % (key, key)) + b":invalidated"


def is_marker_unusable(error: RefusedError) -> bool:
    """True if the user's rights or the key's name allow no marker. `invalidate` then fails too."""
    return error.code in ("NOPERM", "CROSSSLOT") or has_cause(error, "too_large")
