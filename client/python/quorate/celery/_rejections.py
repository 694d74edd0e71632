"""Finds the exception for which Celery rejects a message. kombu's `reject` has no such argument."""

import sys
import weakref
from typing import Any

from celery.exceptions import Reject

from .._jobs.reasons import reason_of


def present_reason() -> str | None:
    """An unknown or malformed task is rejected while its exception is being handled."""
    _, error, trace = sys.exc_info()
    if isinstance(error, KeyError) and trace and trace.tb_frame.f_code.co_name == "on_task_received":
        return f"NotRegistered: the worker has no task {error}"
    return None if error is None else reason_of(error)


def watch_failures(request: Any, **_: object) -> None:
    """Receives `task_received`. Celery's signals of a failure come too late, or not at all."""
    note = getattr(request.message.channel, "note_quorate_reason", None)
    if note is None or not request.task.acks_late:
        return
    # A cycle would keep the arguments of each task until the next garbage collection.
    kind, this, tag = type(request), weakref.ref(request), request.message.delivery_tag

    def on_failure(exc_info: Any, *args: Any, **kwargs: Any) -> Any:
        note(tag, _reason(exc_info))
        return kind.on_failure(this(), exc_info, *args, **kwargs)

    def on_timeout(soft: bool, timeout: float) -> Any:
        if not soft:
            note(tag, f"TimeLimitExceeded: the task has reached its time limit of {timeout} s")
        return kind.on_timeout(this(), soft, timeout)

    request.on_failure, request.on_timeout = on_failure, on_timeout


def _reason(exc_info: Any) -> str:
    error = exc_info.exception
    if type(error).__name__ == "ExceptionWithTraceback":
        error = error.exc
    if isinstance(error, Reject) and isinstance(error.reason, str):
        return error.reason
    if isinstance(error, Reject) and isinstance(error.reason, BaseException):
        error = error.reason
    return reason_of(error, exc_info.traceback)
