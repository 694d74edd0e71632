"""A task together with a client. The blocking `TaskClient` wraps the same code."""

import functools
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Generic, Unpack

from .._app.workers import AsyncTaskWorker
from .._arguments import Duration
from .._errors import Error
from .._jobs.format import job_id
from .._protocol.ports import clock
from .._transaction import Transaction, only_command
from .._worker.settings import GRACE, Handler
from .handle import AsyncTaskHandle
from .job import AsyncTaskJob
from .task import Body, Inbox, JobOptions, Result, Task, check_task, text_word

if TYPE_CHECKING:
    from .._async_client import AsyncClient


class AsyncTaskClient(Generic[Body, Result, Inbox]):
    """Submits, finds and runs the jobs of one task. `AsyncClient.task` creates it."""

    def __init__(self, client: AsyncClient, task: Task[Body, Result, Inbox]) -> None:
        check_task(task)
        self._client = client
        self._core, self._timeout = client._core, client._timeout
        self._task = task

    async def submit(self, body: Body, **options: Unpack[JobOptions]) -> AsyncTaskHandle[Result, Inbox]:
        """Submits a job, and returns its handle. A wrong body raises `TypeError`.

        With a `name`, a repeated call returns the first job, until `keep` after its end. With
        `unique` instead, it does so only until that job starts, which debounces a task. The other
        options are `key`, `tenant`, `priority`, `delay`, `at`, `ttl` and `headers` of `publish`.
        """
        words = [*only_command(Transaction().submit(self._task, body, **options)), b"FULL"]
        setup = self._core.setups.of(self._task._retention)
        if not setup.is_done:
            await setup.ensure(self._timeout)
        sent_at = clock()
        reply = await self._client._publish(words)
        if not setup.is_current(reply.get("retention")):
            try:
                await setup.ensure(self._timeout, sent_at)
            except Error as error:
                # An error would say that the job is not stored. Its worker sets the topic up too.
                setup.warn(error)
        return AsyncTaskHandle(self._core, self._timeout, self._task, reply["id"], bool(reply["duplicate"]))

    def job(self, id: int | str) -> AsyncTaskHandle[Result, Inbox]:
        """Returns the handle for the id of a job. It sends nothing."""
        return AsyncTaskHandle(self._core, self._timeout, self._task, job_id(id))

    async def find_job(self, name: str) -> AsyncTaskHandle[Result, Inbox] | None:
        """Returns the handle of the newest job with this name, or None."""
        found = await self._client.find_job(self._task.topic, text_word("name", name))
        return None if found is None else self.job(found.id)

    def worker(
        self,
        *,
        concurrency: int = 1,
        lease: Duration = 30,
        grace: Duration = GRACE,
        detached: bool = False,
        time_limit: Duration | None = None,
    ) -> Callable[
        [Callable[[AsyncTaskJob[Body, Inbox]], Awaitable[Result]]], AsyncTaskWorker[Body, Awaitable[Result]]
    ]:
        """Returns a decorator that makes a worker, with these options of the client's `worker`.

        Its values are exact, whatever the options of the client are.
        """
        handler = functools.partial(
            Handler, concurrency=concurrency, lease=lease, detached=detached, time_limit=time_limit
        )
        return lambda function: AsyncTaskWorker(self._client._binding(), handler(self._task, function), grace)
