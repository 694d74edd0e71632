"""Describes an exception as the reason of a failure. The first line is the summary."""

import traceback
from types import TracebackType

_BYTES_MAX = 4096
_SUMMARY_BYTES_MAX = 1024
_GAP = b"\n[...]\n"
# The packages whose frames lie between a worker and its handler.
_CALLERS = {"quorate", "asyncio", "concurrent", "contextlib"}


def message_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:
        return "(its __str__ has failed)"


def reason_of(error: BaseException, trace: str | None = None, summarized: BaseException | None = None) -> str:
    """`trace` is the traceback of an exception that comes from another process.

    `summarized` replaces the error in the first line, which would say nothing for a group.
    """
    first = error if summarized is None else summarized
    summary = ": ".join(filter(None, (type(first).__name__, message_of(first))))
    if trace is None:
        try:
            trace = "".join(traceback.format_exception(type(error), error, _from_handler(error)))
        except Exception:
            trace = ""
    return f"{fitted(summary, _SUMMARY_BYTES_MAX).decode()}\n{trace}".rstrip()


def _from_handler(error: BaseException) -> TracebackType | None:
    """Skips the frames before the first one of the application, if there is one."""
    entry = error.__traceback__
    while entry and str(entry.tb_frame.f_globals.get("__name__")).partition(".")[0] in _CALLERS:
        entry = entry.tb_next
    return entry or error.__traceback__


def fitted(reason: str, bytes_max: int = _BYTES_MAX) -> bytes:
    """Cuts in the middle, because a traceback ends with the place of the fault."""
    text = reason.encode(errors="backslashreplace")
    if len(text) <= bytes_max:
        return text
    half = (bytes_max - len(_GAP)) // 2
    return (text[:half] + _GAP + text[-half:]).decode(errors="ignore").encode()
