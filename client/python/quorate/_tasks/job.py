"""What the handler of a task gets: a `Job` whose values have their declared types."""

import functools
import math
import shlex
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack, cast, overload

from .._arguments import Duration, Name, shown, word
from .._errors import UsageError
from .._jobs.format import SCHEDULED_HEADER
from .._transaction import Transaction
from .._values import InexactValueError
from .._worker.delivery import Delivery
from .._worker.job import Job, list_of, timeout_option
from .task import Body, ChildOptions, Inbox, Task, check_task
from .types import PLAIN, Codec, codec_of, codec_of_result

if TYPE_CHECKING:
    from .._async_client import AsyncClient
    from .._blocking import Client

B = TypeVar("B")
T = TypeVar("T")
Call = Coroutine[Any, Any, T]

_EPOCH = datetime.fromtimestamp(0, UTC)


@dataclass(frozen=True)
class TaskChild(Generic[T]):
    """A job that the handler of a task has spawned."""

    name: str
    id: int
    _result: Callable[[], T] = field(repr=False, compare=False)

    def result(self) -> T:
        """Returns the child's result, and waits like `join` if it must.

        Raises `StepFailedError` if the child has died or was removed. An async handler awaits this.
        """
        return self._result()


class TaskJobBase(Generic[Body, Inbox]):
    """`TaskJob` and `AsyncTaskJob` add only the types of the calls that return a value."""

    data: Body
    """The body."""

    def __init__(self, task: Task[Body, Any, Inbox], job: Job, client: Any = None) -> None:
        self._client = client
        self._task = task
        self._job = job
        self._delivery = cast(Delivery, job._calls)
        self.data = self._delivery.data = task._body.decode("the body", job.body)
        self._check_type(task._result, "the result")

    def __repr__(self) -> str:
        return f"<job {self.first_id} of {self.topic!r}>"

    @property
    def topic(self) -> str:
        """The topic of the task."""
        return self._task.topic

    @property
    def name(self) -> str | None:
        """The `name` of `submit`."""
        return _text(self._job.name)

    @property
    def key(self) -> str | None:
        """The `key` of `submit`."""
        return _text(self._job.key)

    @property
    def tenant(self) -> str | None:
        """The `tenant` of `submit`."""
        return _text(self._job.tenant)

    # A program may assign these two or replace them in the class, so neither is a plain property.
    @functools.cached_property
    def client(self) -> Any:
        """The client that runs the job."""
        return self._client

    @functools.cached_property
    def scheduled_at(self) -> datetime | None:
        """The time for which a schedule has planned this job, in UTC, however late it runs."""
        text = self._delivery.lease.row["headers"].get(SCHEDULED_HEADER, b"")
        try:
            return _EPOCH + timedelta(milliseconds=int(text)) if text.isdigit() else None
        except OverflowError, ValueError:
            return None

    @property
    def first_id(self) -> int:
        """The id of the job's handle."""
        return self._job.first_id

    @property
    def attempt(self) -> int:
        """The number of this delivery, from 1. Those after a wait count too."""
        return self._job.attempt

    @property
    def failures(self) -> int:
        """The number of attempts that have failed since the last stored step."""
        return self._job.failures

    @property
    def is_last_attempt(self) -> bool:
        """True if a failure now makes the job a dead letter."""
        return self._job.is_last_attempt

    @property
    def lost(self) -> bool:
        """True if the worker no longer has the job. See `Job.lost`."""
        return self._job.lost

    @property
    def headers(self) -> dict[str, bytes]:
        """The headers from the sender and its hooks."""
        return self._job.headers

    @property
    def transaction(self) -> Transaction:
        """Commits exactly once, with the job or the step, and only if all its commands succeed."""
        return self._job.transaction

    def idempotency_key(self, label: str) -> str:
        """Returns a UUID by which another system recognizes the repetition of an action.

        It is the same in each delivery of this job, and differs for any other job or `label`.
        """
        return self._job.idempotency_key(label)

    def on_outcome(self, listener: Callable[[BaseException | None], object]) -> None:
        """Calls a function when this delivery has ended. See `Job.on_outcome`."""
        self._job.on_outcome(listener)

    def set_progress(self, value: object) -> Any:
        """Stores plain JSON for `progress` of the job's handle. An async handler awaits this.

        While the handler repeats stored calls, reports are skipped, so progress never goes back.
        """
        return self._delivery.report_progress(self._job, PLAIN.to_stored("the progress", value))

    def lock(
        self,
        name: Name,
        *,
        wait: Duration = math.inf,
        ttl: Duration | None = None,
        shared: bool = False,
        slots: int | None = None,
    ) -> Any:
        """Waits for a lock that ends with the job or the step. See `Job.lock`."""
        return self._job.lock(name, wait=wait, ttl=ttl, shared=shared, slots=slots)

    def sleep(self, name: str, duration: Duration) -> Any:
        """Leaves the handler, which runs again after this time. See `Job.sleep`."""
        return self._job.sleep(name, duration)

    def wait_for(self, name: str, *, timeout: Duration | None = None) -> Any:
        """Returns the plain JSON of a signal. See `Job.wait_for`; `receive` has types."""
        return self._job.wait_for(name, timeout=timeout)

    def join(self, children: Iterable[TaskChild[Any]]) -> Any:
        """Leaves the handler until each of these children has succeeded or failed."""
        children = list(children)
        if not all(isinstance(child, TaskChild) for child in children):
            raise TypeError("join needs a list of what job.spawn has returned; an async handler awaits that")
        steps = self._delivery.steps_of(self._job)
        return steps.present(steps.join([word(child.name) for child in children]))

    def _check_type(self, codec: Codec, what: str) -> None:
        """Rejects the job before a function has its effect, if its value could not be stored."""
        try:
            codec.check_type(what)
        except InexactValueError as error:
            raise self._delivery.reject(str(error)) from None

    def _step(self, name: str, function: Callable[[], object], returns: object) -> object:
        if not callable(function):
            raise TypeError(f"a step needs a function such as a lambda, not {type(function).__name__}")
        unset = self._task._exclude_unset
        codec = codec_of_result(function, unset) if returns is ... else codec_of(returns, unset)
        steps, what = self._delivery.steps_of(self._job), f"the value of the step {name!r}"
        encode, decode = functools.partial(codec.to_stored, what), functools.partial(codec.from_stored, what)

        def run() -> object:
            self._check_type(codec, what)
            return function()

        return steps.present(steps.step(word(name), run, encode, decode))

    def _receive(self, name: str, timeout: Duration | None, or_close: bool) -> object:
        options = timeout_option(timeout)
        if or_close and timeout != math.inf:
            options.append(b"CLOSE")
        steps = self._delivery.steps_of(self._job)
        return steps.present(steps.receive(word(name), options, or_close, self._read_message))

    def _read_message(self, name: bytes, stored: bytes) -> Any:
        try:
            return self._task._message.from_stored(f"the message for {shown(name)!r}", stored)
        except UsageError as error:
            words = shlex.join([self.topic, str(self._job.first_id), shown(name)])
            # The advice has its own line, because `quorate job reasons` counts equal first lines.
            raise UsageError(f"{error}\nto discard the message, run: quorate job reopen {words}") from None

    def _spawn(
        self, name: str, task: Task[Any, Any, Any], bodies: list[Any], options: ChildOptions, *, is_list: bool
    ) -> Any:
        check_task(task)
        given = task._options(options, ChildOptions.__optional_keys__)
        labels = [f"{name} {number}" for number in range(len(bodies))] if is_list else [name]
        texts = [
            task._body.encode(f"the body of {it!r}", body) for it, body in zip(labels, bodies, strict=True)
        ]
        publications = self._job._publications(task.topic, texts, **given)
        steps = self._delivery.steps_of(self._job)

        def result(child: bytes) -> object:
            decode = functools.partial(task._result.from_stored, f"the result of {shown(child)!r}")
            return steps.present(steps.result(child, decode))

        async def spawn() -> object:
            spawned = await steps.spawn(word(name), publications, is_list, [task._retention])
            children = [TaskChild(it.decode(), id, functools.partial(result, it)) for it, id in spawned]
            return children if is_list else children[0]

        return steps.present(spawn())


class TaskJob(TaskJobBase[Body, Inbox]):
    """A job for a blocking handler: `TaskJob[Body]`, or `TaskJob[Body, Message]` with an inbox.

    A stored value that does not fit its type fails the delivery, even if the handler catches that.
    """

    client: Client
    """The client that runs the job. Its writes are not part of the job's commit."""

    def step(self, name: str, function: Callable[[], T], *, returns: object = ...) -> T:
        """Calls a function and stores its value, as `Job.step` does. Later deliveries only read it.

        The value has the type `returns`, or else that of the function's annotation. Without both,
        as for a lambda, it must be plain JSON.
        """
        return cast(T, self._step(name, function, returns))

    def receive(self, name: str, *, timeout: Duration | None = None, or_close: bool = False) -> Inbox | None:
        """Takes the oldest unread message. If there is none, it leaves the handler until one comes.

        After `timeout`, counted from the first call, it returns None. Each later delivery gets the
        same for this name.

        With `or_close`, it waits only for a `timeout`. It then takes any unread message, or else
        closes the inbox and returns None. So no accepted message is left.
        """
        return cast("Inbox | None", self._receive(name, timeout, or_close))

    def spawn(
        self, name: str, task: Task[B, T, Any], body: B, **options: Unpack[ChildOptions]
    ) -> TaskChild[T]:
        """Submits a child once, with the options of `Job.spawn`.

        The child's idempotency keys follow from this job and `name`, so they survive a restore.
        """
        return cast("TaskChild[T]", self._spawn(name, task, [body], options, is_list=False))

    def spawn_many(
        self, name: str, task: Task[B, T, Any], bodies: Iterable[B], **options: Unpack[ChildOptions]
    ) -> list[TaskChild[T]]:
        """Like `spawn` for each body, but in few commits. See `Job.spawn_many`."""
        return cast("list[TaskChild[T]]", self._spawn(name, task, list_of(bodies), options, is_list=True))


class AsyncTaskJob(TaskJobBase[Body, Inbox]):
    """Like `TaskJob`, for an async handler. A test of a call without `await` raises an error."""

    client: AsyncClient
    """See `TaskJob.client`."""

    @overload
    def step(self, name: str, function: Callable[[], Awaitable[T]], *, returns: object = ...) -> Call[T]: ...

    @overload
    def step(self, name: str, function: Callable[[], T], *, returns: object = ...) -> Call[T]: ...

    def step(self, name: str, function: Callable[[], object], *, returns: object = ...) -> Any:
        """See `TaskJob.step`."""
        return self._step(name, function, returns)

    def receive(
        self, name: str, *, timeout: Duration | None = None, or_close: bool = False
    ) -> Call[Inbox | None]:
        """See `TaskJob.receive`."""
        return cast("Call[Inbox | None]", self._receive(name, timeout, or_close))

    def spawn(
        self, name: str, task: Task[B, T, Any], body: B, **options: Unpack[ChildOptions]
    ) -> Call[TaskChild[Call[T]]]:
        """See `TaskJob.spawn`."""
        return cast("Call[TaskChild[Call[T]]]", self._spawn(name, task, [body], options, is_list=False))

    def spawn_many(
        self, name: str, task: Task[B, T, Any], bodies: Iterable[B], **options: Unpack[ChildOptions]
    ) -> Call[list[TaskChild[Call[T]]]]:
        """See `TaskJob.spawn_many`."""
        return cast(
            "Call[list[TaskChild[Call[T]]]]", self._spawn(name, task, list_of(bodies), options, is_list=True)
        )


def _text(name: bytes | None) -> str | None:
    """Two names that are not UTF-8 stay different, so that no tenant is taken for another."""
    return None if name is None else name.decode(errors="surrogateescape")
