"""Keeps the time limits of several calls, and kombu's repetitions of them, from adding up."""

from celery._state import get_current_worker_task
from kombu.exceptions import OperationalError

from .._blocking import Client
from .._errors import Error, InDoubtError, is_transient
from .._protocol.ports import clock
from ._settings import Settings, shared_client

# A limit that is almost over still gives a call this time.
_CALL_WITHIN_MIN = 0.5
_TIMEOUT_IN_TASK = 7 * 86_400


def is_in_worker_task() -> bool:
    """Such a task outlasts an outage when it sends another one.

    Celery sends retries, callbacks and the rest of a chain as a task ends. An error loses them.
    """
    task = get_current_worker_task()
    return task is not None and not task.request.is_eager


class OutageError(OperationalError):
    """A worker connects again after this error. kombu does not repeat the call: the client has."""


class TimeLimit:
    """One `timeout` for several calls. `with` turns the errors of an outage into `OutageError`."""

    def __init__(self, settings: Settings, spent: float = 0) -> None:
        self._client = shared_client(settings)
        self._until = clock() + (_TIMEOUT_IN_TASK if is_in_worker_task() else settings.timeout - spent)

    @property
    def client(self) -> Client:
        """A client for the next call."""
        return self._client.with_timeout(max(self._until - clock(), _CALL_WITHIN_MIN))

    def __enter__(self) -> TimeLimit:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, InDoubtError) or (isinstance(error, Error) and is_transient(error)):
            raise OutageError(str(error)) from error
