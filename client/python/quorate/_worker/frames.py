"""Frees the local variables of a handler that has raised an error.

A traceback keeps them alive, and is nearly always part of a cycle. The garbage collector counts
objects instead of bytes, so it lets many large variables pile up.
"""

import functools
from collections.abc import Iterable, Iterator
from types import CodeType, FrameType, FunctionType, TracebackType

from .errors import members


def drop_frames(errors: Iterable[BaseException | None]) -> None:
    """Gives each error, and its causes, a traceback with the same lines but without variables.

    `traceback.clear_frames` would keep the variables of closures. Before Python 3.13, it would also
    close a waiting coroutine that has caught the error, such as the reader of a connection.
    """
    open_errors = list(errors)
    seen: set[int] = set()
    while open_errors:
        error = open_errors.pop()
        if error is not None and id(error) not in seen:
            seen.add(id(error))
            # A frozen dataclass refuses an assignment.
            BaseException.with_traceback(error, _without_variables(error.__traceback__))
            open_errors += [error.__cause__, error.__context__, *members(error)]


def _without_variables(traceback: TracebackType | None) -> TracebackType | None:
    entries = []
    while traceback:
        entries.append(traceback)
        traceback = traceback.tb_next
    copy = None
    for entry in reversed(entries):
        copy = TracebackType(copy, _empty_frame(entry.tb_frame), -1, entry.tb_lineno or 0)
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
