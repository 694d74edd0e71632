"""Follows and steers one job of a task. The blocking `TaskHandle` wraps the same code."""

from typing import Any, Generic

from .._arguments import Duration, Name
from .._core import Core
from .._jobs.format import TIMED_OUT
from .._jobs.handle import AsyncJobHandle
from .task import Inbox, Result, Task
from .types import PLAIN


class AsyncTaskHandle(AsyncJobHandle, Generic[Result, Inbox]):
    """A job as its caller sees it, from `submit`, `job` or `find_job` of an `AsyncTaskClient`."""

    def __init__(
        self,
        core: Core,
        timeout: float,
        task: Task[Any, Result, Inbox],
        id: int,
        duplicate: bool | None = None,
    ) -> None:
        super().__init__(core, timeout, task._retention.topic, id, duplicate)
        self._task = task

    def _needs_history(self) -> bool:
        return self._task._retention.has_history

    async def result(self, timeout: Duration | None = None) -> Result:
        """Waits for the result, like any handle. Raises `UsageError` if it has another type."""
        stored = await self._stored_result(timeout)
        result: Result = self._task._result.from_stored(f"the result of {self._label()}", stored)
        return result

    async def send(self, message: Inbox, *, id: str | None = None) -> bool:
        """Appends a message to the job's inbox, for `job.receive`.

        Returns False if the job has had a message with this `id`. Raises `JobGoneError` if the job
        is done or gone or has closed its inbox, and `TooLargeError` if that is full.
        """
        return await self._to_inbox(self._task._stored_message(message), id)

    async def time_out_receive(self) -> None:
        """Like `send`, but the `receive` that gets it returns None. So a test need not wait."""
        await self._to_inbox(TIMED_OUT, None)

    async def signal(self, name: Name, value: object = None) -> bool:
        """Ends the `sleep` with this name, or gives plain JSON to such a `wait_for`."""
        return await self._signal(name, PLAIN.to_stored("the value of the signal", value))

    async def _to_inbox(self, stored: bytes, id: str | None) -> bool:
        return await self._send_signal(self._task._send_words(self._id, stored, id))
