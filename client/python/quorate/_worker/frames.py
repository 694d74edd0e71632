"""Makes tracebacks that have the lines of a handler, but not its local variables.

A usual one keeps them alive, and is nearly always part of a cycle. The garbage collector counts
objects instead of bytes, so it lets many large variables pile up.
"""

import functools
import sys
from collections.abc import Iterable, Iterator
from traceback import walk_stack, walk_tb
from types import CodeType, FrameType, FunctionType, TracebackType

from .errors import members


def drop_frames(errors: Iterable[BaseException | None]) -> None:
    """Gives each error, and its causes, a traceback with the same lines but without variables.

    `traceback.clear_frames` would keep the variables of closures.
    """
    open_errors = list(errors)
    seen: set[int] = set()
    while open_errors:
        error = open_errors.pop()
        if error is not None and id(error) not in seen:
            seen.add(id(error))
            # A frozen dataclass refuses an assignment.
            BaseException.with_traceback(error, _without_variables(walk_tb(error.__traceback__)))
            open_errors += [error.__cause__, error.__context__, *members(error)]


def traceback_of_thread(thread_id: int, coroutine: object) -> TracebackType | None:
    """Shows where a thread is within a coroutine that it runs. It is None for a greenlet."""
    innermost = sys._current_frames().get(thread_id)
    outermost = getattr(coroutine, "cr_frame", None)
    entries = []
    for frame, line in walk_stack(innermost) if innermost else ():
        entries.append((frame, line))
        if frame is outermost:
            return _without_variables(reversed(entries))
    return None


def traceback_of_suspended(coroutine: object) -> TracebackType | None:
    """Shows where a coroutine waits. `Task.get_stack` has only the outermost frame."""
    entries = []
    while frame := getattr(coroutine, "cr_frame", None):
        entries.append((frame, frame.f_lineno))
        coroutine = getattr(coroutine, "cr_await", None)
    return _without_variables(entries)


def _without_variables(entries: Iterable[tuple[FrameType, int | None]]) -> TracebackType | None:
    """`entries` has each frame with its line, the outermost first."""
    copy = None
    for frame, line in reversed(list(entries)):
        copy = TracebackType(copy, _empty_frame(frame), -1, line or 0)
    return copy


def _empty_frame(original: FrameType) -> FrameType:
    """The frame of a generator that has not started refers to no caller."""
    code = original.f_code
    empty_code = _empty_code(code.co_filename, code.co_name, code.co_firstlineno)
    frame: FrameType = FunctionType(empty_code, original.f_globals)().gi_frame
    return frame


@functools.lru_cache(maxsize=1024)
def _empty_code(file: str, name: str, first_line: int) -> CodeType:
    def generator() -> Iterator[None]:
        yield

    return generator.__code__.replace(co_filename=file, co_name=name, co_firstlineno=first_line)
