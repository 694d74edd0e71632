"""What the handler of a worker gets, and the exceptions with which it steers a retry."""

import math
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple, Protocol, Unpack, cast

from .._arguments import Duration, Name, Value, millis, shown, time_left, time_option, word
from .._errors import UsageError
from .._jobs import DeadLetter
from .._jobs.format import OWN_HEADERS, RESULT_HEADER, check_topic, lifetime_ms, to_json
from .._messages import Message
from .._transaction import SpawnOptions, Transaction, only_command
from .lease import JobLease

Listener = Callable[[BaseException | None], object]

NOT_PARSED = object()
_DELAY_MS_MAX = 400 * 86_400_000


class LockOptions(NamedTuple):
    wait: Duration
    ttl: Duration | None
    shared: bool
    slots: int | None


class Steps(Protocol):
    """The durable calls of a delivery. `present` gives each to the handler in its way."""

    present: Callable[[Coroutine[Any, Any, object]], object]

    async def step(self, name: bytes, function: Callable[[], object]) -> Any: ...

    async def wait(self, name: bytes, awaited: list[bytes]) -> Any: ...

    async def spawn(
        self, name: bytes, publications: list[list[bytes]], is_list: bool
    ) -> list[tuple[bytes, int]]: ...

    async def join(self, names: Sequence[bytes]) -> None: ...

    async def result(self, name: bytes) -> Any: ...


class JobCalls(Protocol):
    """What a job asks of its delivery. With asyncio, the last two methods return awaitables."""

    data: Any

    def on_outcome(self, listener: Listener) -> None: ...

    def steps_of(self, job: Job) -> Steps: ...

    def take_lock(self, name: Name, options: LockOptions) -> object: ...

    def set_progress(self, job: Job, value: object) -> object: ...


@dataclass(frozen=True)
class Job(Message):
    """A message that a worker has given to its handler."""

    _lease: JobLease = field(repr=False, compare=False)
    transaction: Transaction = field(default_factory=Transaction, repr=False, compare=False)
    """Commits together with the acknowledgement when the handler returns, and so exactly once."""
    _calls: JobCalls = field(default=cast(JobCalls, None), repr=False, compare=False)

    @property
    def lost(self) -> bool:
        """True if the worker has learned that it no longer has the job. The handler may give up.

        Once it was seen to be true, nothing of this attempt commits, however the handler ends.
        """
        return self._lease.tell_loss()

    @property
    def failures(self) -> int:
        """The number of earlier attempts that have failed."""
        return int(self._lease.row["failures"])

    @property
    def is_last_attempt(self) -> bool:
        """True if a failure now makes the job a dead letter."""
        return self._lease.is_last_attempt()

    @property
    def data(self) -> Any:
        """The parsed body, if the worker has `json=True`."""
        if self._calls.data is NOT_PARSED:
            raise UsageError("job.data needs a worker with json=True; job.body has the bytes")
        return self._calls.data

    @property
    def first_id(self) -> int:
        """The id that the publisher got. A dead letter keeps it.

        Jobs of two topics can have the same id. So in the name of a key or lock, add `topic`, and
        `group` if there are several. For other systems, use `idempotency_key`.
        """
        return int(self._lease.row["first_id"])

    @property
    def key(self) -> bytes | None:
        """The `key` of `publish`."""
        key: bytes | None = self._lease.row["key"]
        return key

    @property
    def name(self) -> bytes | None:
        """The `name` of `publish`."""
        name: bytes | None = self._lease.row.get("name")
        return name

    @property
    def tenant(self) -> bytes | None:
        """The `tenant` of `publish`."""
        return self._lease.tenant

    @property
    def age(self) -> float | None:
        """The seconds from the publication to this delivery, if known."""
        age_ms = self._lease.row["age"]
        return None if age_ms is None else age_ms / 1000

    @property
    def headers(self) -> dict[str, bytes]:
        """The headers from the publisher and its hooks."""
        headers: dict[str, bytes] = self._lease.row["headers"]
        if not OWN_HEADERS.isdisjoint(headers):
            return {name: value for name, value in headers.items() if name not in OWN_HEADERS}
        return headers

    @property
    def dead_letter(self) -> DeadLetter | None:
        """Where and why the job has died, if it is a dead letter."""
        row = self._lease.row
        if row["max_deliver"] is not None or "topic" not in row:
            return None
        return DeadLetter(
            topic=row["topic"], group=row["group"], reason=row["reason"] and shown(row["reason"])
        )

    def idempotency_key(self, label: Name) -> str:
        """Returns a UUID by which another system recognizes the repetition of an action.

        It is the same in each delivery of this job, also after a retry of its dead letter. It
        differs for any other job, group, topic, cluster or `label`, such as "charge" and "refund".
        An async handler does not await it.

        A child, and a job that `transaction` publishes, keep their keys also after a restore.
        """
        return self._lease.idempotency_key(word(label))

    def on_outcome(self, listener: Callable[[BaseException | None], object]) -> None:
        """Calls a function when this delivery has ended, for example to end the span of a trace.

        It gets None if the job is done. Otherwise it gets the error: that of the handler, of the
        commit, `TimeoutError` at the time limit, or `JobGoneError` if the worker has lost the job.
        It gets `InDoubtError` if the connection broke in the commit, whose effect is unknown.
        A worker that dies calls nothing, so work that must follow belongs into `transaction`.
        """
        self._calls.on_outcome(listener)

    def set_progress(self, value: object) -> Any:
        """Stores a JSON value for `progress` of the job's handle. An async handler awaits this.

        For a job from `submit` or `spawn`, it lasts as long as the job, and then as its result.
        While the handler repeats stored calls, reports are skipped, so progress never goes back.

        If the job was removed or lost, nothing is stored, and `lost` is true afterwards. An outage
        is only logged.
        """
        return self._calls.set_progress(self, value)

    def lock(
        self,
        name: Name,
        *,
        wait: Duration = math.inf,
        ttl: Duration | None = None,
        shared: bool = False,
        slots: int | None = None,
    ) -> Any:
        """Waits for a lock, and returns it. An async handler awaits this call.

        The lock fences `transaction`, and is released after the job's commit or failure. With
        several shards, its name needs the `{tag}` of the topic. The wait does not count toward
        the worker's `time_limit`. After 10 s, the job lends its slot to other handlers of the app.
        Without a `wait`, an app's `lock_wait` applies.

        The options are those of the client's `lock`. By default, `ttl` is the worker's lease. A
        second call with this name returns the same lock, and must ask for the same mode.
        """
        return self._calls.take_lock(name, LockOptions(wait, ttl, shared, slots))

    def step(self, name: Name, function: Callable[[], object]) -> Any:
        """Calls a function, and stores its value: JSON or bytes. Later deliveries only read it.

        Inside the function, `transaction` and `lock` belong to the step, which commits exactly
        once. The function itself may run again. Its error fails the delivery, even if the handler
        catches it. After `Reject`, and in the last attempt, this raises `StepFailedError` instead.
        A step that is cancelled, as by a timeout around it, has failed in the same way.

        An async handler awaits this call and the five below. Each
        needs a name of its own.
        """
        if not callable(function):
            raise TypeError(f"a step needs a function such as a lambda, not {type(function).__name__}")
        steps = self._calls.steps_of(self)
        return steps.present(steps.step(word(name), function))

    def sleep(self, name: Name, duration: Duration) -> Any:
        """Leaves the handler, which runs again after this time or a signal with this name.

        A negative time means now, as it does for `wait_for`, `spawn`, `Retry` and `Postpone`.
        """
        awaited = [b"SLEEP", word(name), millis("duration", time_left(duration))]
        steps = self._calls.steps_of(self)
        return steps.present(steps.wait(awaited[1], awaited))

    def wait_for(self, name: Name, *, timeout: Duration | None = None) -> Any:
        """Returns the value of a signal. If none has come, it leaves the handler until one does.

        After `timeout`, counted from the first call, it raises `WaitTimeoutError`.
        """
        awaited = [b"SIGNAL", word(name), *timeout_option(timeout)]
        steps = self._calls.steps_of(self)
        return steps.present(steps.wait(awaited[1], awaited))

    def spawn(self, name: Name, topic: Name, body: Any, **options: Unpack[SpawnOptions]) -> Any:
        """Publishes a job once, and returns it as a `Child`.

        It has the options `json`, `headers`, `tenant`, `priority`, `delay`, `at` and `ttl` of
        `publish`. By default, it has this job's tenant. With several shards, both topics need one
        `{tag}`.
        """
        return self._spawn(word(name), self._publications(topic, [body], **options), is_list=False)

    def spawn_many(
        self, name: Name, topic: Name, bodies: Iterable[Any], **options: Unpack[SpawnOptions]
    ) -> Any:
        """Like `spawn` for each body, but in few commits. Returns the list of the children.

        With the name "photo", they are "photo 0", "photo 1" and so on. A later delivery finds the
        child of each body, also in another order. After an error, some children may be published,
        and the next delivery publishes the others. If they exceed a limit of the job, none is.
        """
        return self._spawn(word(name), self._publications(topic, list_of(bodies), **options), is_list=True)

    def join(self, children: Iterable[Child]) -> Any:
        """Leaves the handler until all these children have ended, well or not."""
        if isinstance(children, Child):
            raise TypeError("join needs a list; for one child, call job.join([child]) or child.result()")
        children = list(children)
        if not all(isinstance(child, Child) for child in children):
            raise TypeError("join needs a list of what job.spawn has returned; an async handler awaits that")
        steps = self._calls.steps_of(self)
        return steps.present(steps.join([child.name for child in children]))

    def _publications(
        self,
        topic: Name,
        bodies: list[Any],
        json: bool = False,
        headers: Mapping[str, Value] | None = None,
        tenant: Value | None = None,
        priority: int | None = None,
        delay: Duration | None = None,
        at: datetime | None = None,
        ttl: Duration | None = None,
    ) -> list[list[bytes]]:
        """Returns the PUB of each child."""
        empty = Transaction().publish(
            b"",
            b"",
            headers={RESULT_HEADER: lifetime_ms({}), **(headers or {})},
            tenant=self.tenant if tenant is None else tenant,
            priority=priority,
            delay=None if delay is None else time_left(delay),
            at=at,
            ttl=None if ttl is None else time_left(ttl),
        )
        options = only_command(empty)[3:]
        check_topic(topic := word(topic))
        publications = [[b"PUB", topic, to_json(body) if json else word(body), *options] for body in bodies]
        for body in bodies if json else ():
            self.transaction._check_value("body", body)
        return publications

    def _spawn(self, name: bytes, publications: list[list[bytes]], *, is_list: bool) -> object:
        steps = self._calls.steps_of(self)

        async def spawn() -> Child | list[Child]:
            spawned = await steps.spawn(name, publications, is_list)
            children = [Child(name, publications[0][1], id, self) for name, id in spawned]
            return children if is_list else children[0]

        return steps.present(spawn())


def timeout_option(timeout: Duration | None) -> list[bytes]:
    left = None if timeout is None or timeout == math.inf else time_left(timeout)
    return time_option(b"TIMEOUT", "timeout", left)


def list_of(bodies: Iterable[Any]) -> list[Any]:
    if isinstance(bodies, str | bytes | bytearray | memoryview | Mapping | set | frozenset):
        kind = type(bodies).__name__
        raise TypeError(f"bodies must be a list or another iterable with a fixed order, not a {kind}")
    return list(bodies)


def new_job(lease: JobLease, transaction: Transaction, calls: JobCalls) -> Job:
    """The constructor of a frozen class is slow, and this runs for each job."""
    job = object.__new__(Job)
    job.__dict__.update(lease.message.__dict__, _lease=lease, transaction=transaction, _calls=calls)
    return job


@dataclass(frozen=True)
class Child:
    """A job that `Job.spawn` or `Job.spawn_many` has published."""

    name: bytes
    topic: bytes
    id: int
    _parent: Job = field(repr=False, compare=False)

    def result(self) -> Any:
        """Returns the value of the child's handler, and waits like `Job.join` if it must.

        Raises `StepFailedError` if the child has died or was removed. An async handler awaits this.
        """
        steps = self._parent._calls.steps_of(self._parent)
        return steps.present(steps.result(self.name))


def _checked_delay(delay: Duration) -> Duration:
    left = time_left(delay)
    if int(millis("delay", left)) > _DELAY_MS_MAX:
        raise UsageError(f"delay must be 400 days or less, not {delay}")
    return left


class Postpone(Exception):
    """Raise it in a handler to run the job again after `delay`, without a failure."""

    def __init__(self, delay: Duration) -> None:
        self.delay = _checked_delay(delay)
        super().__init__(delay)


class Retry(Exception):
    """Raise it in a handler to let the job fail, and run again after `delay`.

    Nothing is logged, unless this was the job's last attempt.
    """

    def __init__(self, delay: Duration) -> None:
        self.delay = _checked_delay(delay)
        super().__init__(delay)


class Reject(Exception):
    """Raise it in a handler to make the job a dead letter at once. Its text is the reason."""

    _is_from_library = False


def library_rejection(reason: str) -> Reject:
    """Unlike the application's own `Reject`, this one is an error for the log and for tests."""
    rejection = Reject(reason)
    rejection._is_from_library = True
    return rejection


class Suspended(BaseException):
    """Leaves a handler whose job waits. `except Exception` lets it pass."""
