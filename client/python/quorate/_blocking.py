"""The blocking API. Each call runs the coroutine of the asyncio API, on a runtime that blocks."""

import copy
import functools
import os
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from types import TracebackType
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, Unpack, cast

from ._app.workers import AsyncTaskWorker, AsyncWorker
from ._arguments import Duration, Name, Value
from ._async_client import AsyncClient
from ._errors import Error
from ._io.threads import ThreadRuntime, run
from ._jobs.handle import AsyncJobHandle
from ._locks import AsyncLock
from ._tasks.client import AsyncTaskClient
from ._tasks.handle import AsyncTaskHandle
from ._tasks.job import TaskJob
from ._tasks.task import Body, Inbox, JobOptions, Result, Task
from ._worker.job import Job
from ._worker.settings import GRACE, Binding, Handler

P = ParamSpec("P")
T = TypeVar("T")
U = TypeVar("U")


def _adapted(
    method: Callable[Concatenate[Any, P], T], convert: Callable[[T], U]
) -> Callable[Concatenate[Any, P], U]:
    """Returns a method with the same parameters and documentation, and a converted result."""

    @functools.wraps(method, assigned=("__name__", "__doc__"))
    def adapter(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> U:
        return convert(method(self._inner, *args, **kwargs))

    return adapter


def _blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, P], T]:
    return _adapted(method, run)


def _iterating(
    method: Callable[Concatenate[Any, P], AsyncIterator[T]],
) -> Callable[Concatenate[Any, P], Iterator[T]]:
    def iterate(items: AsyncIterator[T]) -> Iterator[T]:
        async def take() -> T:
            return await anext(items)

        try:
            while True:
                yield run(take())
        except StopAsyncIteration:
            return

    return _adapted(method, iterate)


def _same(result: T) -> T:
    return result


class _WatchedExit:
    """Gives each `with` statement an `__exit__` of its own, which lives as long as the statement.

    A signal handler can raise before the first line of `__exit__`. Then only the end of this object
    shows that the block is over, because a variable or the traceback may keep the lock's object.
    """

    # Other threads may use the same lock between the lookup of `__exit__` and `__enter__`.
    _of_thread = threading.local()

    def __init__(self, method: Any) -> None:
        self._method = method

    def __get__(self, lock: Lock | None, kind: object = None) -> Any:
        if lock is None:
            return self._method
        bound = functools.partial(self._method, lock)
        self._of_thread.exit = weakref.ref(bound)
        return bound

    @classmethod
    def take(cls, lock: Lock) -> weakref.ref[Any]:
        """Returns the `__exit__` of the statement that is entering the lock, or else the lock."""
        latest: weakref.ref[Any] | None = vars(cls._of_thread).pop("exit", None)
        bound = latest and latest()
        return latest if latest and bound and bound.args[0] is lock else weakref.ref(lock)


def _watched_exit(method: T) -> T:
    return cast(T, _WatchedExit(method))


class Lock:
    """A lock of the cluster, from `Client.lock`. Use it with `with`.

    While it is held, the client renews its lease in the background. One object serves one holder at
    a time, so each thread creates its own.
    """

    def __init__(self, inner: AsyncLock) -> None:
        self._inner = inner

    def __repr__(self) -> str:
        return repr(self._inner)

    def __enter__(self) -> Lock:
        holder = _WatchedExit.take(self)
        self._inner._drop_if_orphaned()
        was_in_use = self._inner._is_in_use
        try:
            run(self._inner.__aenter__())
            self._inner._tie_to(holder() or self)
            return self
        except BaseException as error:
            # A signal handler can raise after the grant. After our own errors, the object is free,
            # and may serve another thread already.
            if not was_in_use and not isinstance(error, Error):
                self._inner._drop()
            raise

    @_watched_exit
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            run(self._inner.__aexit__(kind, error, traceback))
        except BaseException as interruption:
            if not isinstance(interruption, Error):
                self._inner._drop()
            raise

    @property
    def name(self) -> Name:
        """The name of the lock."""
        return self._inner.name

    @property
    def token(self) -> int:
        """The fencing token of the last grant. It is higher than those of all earlier holders."""
        return self._inner.token

    @property
    def owner(self) -> str:
        """The owner of the last grant."""
        return self._inner.owner

    @property
    def lost(self) -> bool:
        """True unless the lock is certainly held. Long work should look at it, and then stop.

        It becomes True before the lease ends in the cluster, also if no node can be reached. Only
        if an operator takes the lock away does the next holder come first.
        """
        return self._inner.lost

    acquire = _blocking(AsyncLock.acquire)
    release = _blocking(AsyncLock.release)
    wait_lost = _blocking(AsyncLock.wait_lost)


class JobHandle:
    """A job as its caller sees it, from `submit`, `job` or `find_job` of a `Client`."""

    def __init__(self, inner: AsyncJobHandle) -> None:
        self._inner = inner

    def __repr__(self) -> str:
        return repr(self._inner)

    @property
    def id(self) -> int:
        """Names the job for life. With it, `job` of any client returns a handle."""
        return self._inner.id

    @property
    def topic(self) -> bytes:
        """The topic to which the job was published."""
        return self._inner.topic

    @property
    def duplicate(self) -> bool | None:
        """True if this is an earlier job with the same `name`, `id` or `unique`.

        It is None for a handle that is not from `submit`.
        """
        return self._inner.duplicate

    result = _blocking(AsyncJobHandle.result)
    progress = _blocking(AsyncJobHandle.progress)
    state = _blocking(AsyncJobHandle.state)
    info = _blocking(AsyncJobHandle.info)
    history = _blocking(AsyncJobHandle.history)
    cancel = _blocking(AsyncJobHandle.cancel)
    retry = _blocking(AsyncJobHandle.retry)
    signal = _blocking(AsyncJobHandle.signal)
    time_out = _blocking(AsyncJobHandle.time_out)


def _submitted(submitting: Coroutine[Any, Any, AsyncJobHandle]) -> JobHandle:
    return JobHandle(run(submitting))


def _found(finding: Coroutine[Any, Any, AsyncJobHandle | None]) -> JobHandle | None:
    inner = run(finding)
    return None if inner is None else JobHandle(inner)


@contextmanager
def entered(manager: AbstractAsyncContextManager[None]) -> Iterator[None]:
    run(manager.__aenter__())
    try:
        yield
    finally:
        run(manager.__aexit__(None, None, None))


class Worker:
    """Runs a handler for each job of a topic, in threads. `Client.worker` creates it."""

    def __init__(self, inner: AsyncWorker) -> None:
        self._inner = inner

    schedule = _adapted(AsyncWorker.schedule, _same)
    run = _blocking(AsyncWorker.run)
    run_until_empty = _blocking(AsyncWorker.run_until_empty)
    running = _adapted(AsyncWorker.running, entered)
    stop = _adapted(AsyncWorker.stop, _same)


def _for_blocking_handlers(
    decorate: Callable[[Any], AsyncWorker],
) -> Callable[[Callable[[Job], object]], Worker]:
    return lambda handler: Worker(decorate(handler))


class TaskHandle(JobHandle, Generic[Result, Inbox]):
    """A job as its caller sees it, from `submit`, `job` or `find_job` of a `TaskClient`."""

    _inner: AsyncTaskHandle[Result, Inbox]

    def result(self, timeout: Duration | None = None) -> Result:
        """Waits for the result, like any handle. Raises `UsageError` if it has another type."""
        return run(self._inner.result(timeout))

    def send(self, message: Inbox, *, id: str | None = None) -> bool:
        """Appends a message to the job's inbox. See `AsyncTaskHandle.send`."""
        return run(self._inner.send(message, id=id))

    time_out_receive = _blocking(AsyncTaskHandle.time_out_receive)
    signal = _blocking(AsyncTaskHandle.signal)


class TaskWorker(Generic[Body, Result]):
    """Runs a handler for each job of a task. A call of this object calls the handler itself."""

    def __init__(self, inner: AsyncTaskWorker[Body, Result]) -> None:
        self._inner = inner

    def __call__(self, job: Any) -> Result:
        """Calls the handler, for example with a stand-in for its job."""
        return self._inner(job)

    def schedule(
        self,
        name: str,
        body: Body,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        overlap: bool = True,
    ) -> None:
        """Submits a job at regular times, once in the whole cluster. See `App.schedule`."""
        self._inner.schedule(name, body, every=every, cron=cron, timezone=timezone, overlap=overlap)

    run = _blocking(AsyncTaskWorker.run)
    run_until_empty = _blocking(AsyncTaskWorker.run_until_empty)
    running = _adapted(AsyncTaskWorker.running, entered)
    stop = _adapted(AsyncTaskWorker.stop, _same)


class TaskClient(Generic[Body, Result, Inbox]):
    """Submits, finds and runs the jobs of one task. `Client.task` creates it."""

    def __init__(self, client: Client, inner: AsyncTaskClient[Body, Result, Inbox]) -> None:
        self._client = client
        self._inner = inner

    def submit(self, body: Body, **options: Unpack[JobOptions]) -> TaskHandle[Result, Inbox]:
        """Submits a job, and returns its handle. See `AsyncTaskClient.submit` for the options."""
        return TaskHandle(run(self._inner.submit(body, **options)))

    def job(self, id: int | str) -> TaskHandle[Result, Inbox]:
        """Returns the handle for the id of a job. It sends nothing."""
        return TaskHandle(self._inner.job(id))

    def find_job(self, name: str) -> TaskHandle[Result, Inbox] | None:
        """Returns the handle of the newest job with this name, or None."""
        found = run(self._inner.find_job(name))
        return None if found is None else TaskHandle(found)

    def worker(
        self,
        *,
        concurrency: int = 1,
        lease: Duration = 30,
        grace: Duration = GRACE,
        detached: bool = False,
        time_limit: Duration | None = None,
    ) -> Callable[[Callable[[TaskJob[Body, Inbox]], Result]], TaskWorker[Body, Result]]:
        """Returns a decorator that makes a worker. See `AsyncTaskClient.worker`."""
        handler = functools.partial(
            Handler, concurrency=concurrency, lease=lease, detached=detached, time_limit=time_limit
        )
        task, client = self._inner._task, self._client._binding()
        return lambda function: TaskWorker(AsyncTaskWorker(client, handler(task, function), grace))


class _ThreadedClient(AsyncClient):
    _runtime = ThreadRuntime

    def _binding(self) -> Binding:
        return Binding(self._core, self._timeout, TaskJob, True, run, lambda taking: Lock(run(taking)))


class Client:
    """A blocking client. All threads can share it, and a forked child gets its own connection.

    It takes the arguments of `connect`, but connects only at its first call. So a module can create
    one when it is imported. A write that KeyboardInterrupt ends may still take effect.
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        ca_file: str | os.PathLike[str] | None = None,
        timeout: Duration = 30,
        database: int | None = None,
        strict: bool | None = None,
        exact_values: bool = True,
    ) -> None:
        self._inner: AsyncClient = _ThreadedClient(
            url, ca_file=ca_file, timeout=timeout, database=database, strict=strict, exact_values=exact_values
        )

    def __repr__(self) -> str:
        return repr(self._inner)

    def __enter__(self) -> Client:
        run(self._inner.__aenter__())
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def with_timeout(self, timeout: Duration) -> Client:
        """Returns a client with another time limit. It shares the connection, also for `close`."""
        view = copy.copy(self)
        view._inner = self._inner.with_timeout(timeout)
        return view

    def get_or_compute(
        self, key: Name, compute: Callable[[], Value], *, ttl: Duration | None = None, wait: Duration = 10
    ) -> bytes:
        """Returns the value of a key. If it is missing, one caller in the cluster computes it.

        The others wait for this value. If it has not come after `wait`, the next one computes too.
        The first result is stored, and expires after `ttl`. A computation stores nothing if the key
        was written or deleted meanwhile, if the cluster is full, or if its caller has reached the
        time limit before its turn. It still returns its value.

        If `compute` raises an error, the next caller computes. If that fails too, all that wait get
        `RefusedError` with the cause `"fill_failed"`.
        """

        async def computed() -> Value:
            return compute()

        return run(self._inner.get_or_compute(key, computed, ttl=ttl, wait=wait))

    def task(self, task: Task[Body, Result, Inbox]) -> TaskClient[Body, Result, Inbox]:
        """Returns the calls of a task: `submit`, `job`, `find_job` and `worker`."""
        return TaskClient(self, self._inner.task(task))

    def _binding(self) -> Binding:
        return self._inner._binding()._replace(task_job=lambda task, job: TaskJob(task, job, self))

    connect = _blocking(AsyncClient.connect)
    close = _blocking(AsyncClient.close)
    add_hook = _adapted(AsyncClient.add_hook, _same)
    call = _blocking(AsyncClient.call)
    commit = _blocking(AsyncClient.commit)

    get = _blocking(AsyncClient.get)
    get_many = _blocking(AsyncClient.get_many)
    get_versioned = _blocking(AsyncClient.get_versioned)
    set = _blocking(AsyncClient.set)
    set_many = _blocking(AsyncClient.set_many)
    delete = _blocking(AsyncClient.delete)
    invalidate = _blocking(AsyncClient.invalidate)
    exists = _blocking(AsyncClient.exists)
    increment = _blocking(AsyncClient.increment)
    expire = _blocking(AsyncClient.expire)
    ttl = _blocking(AsyncClient.ttl)
    scan = _iterating(AsyncClient.scan)
    follow = _iterating(AsyncClient.follow)
    get_prefix = _blocking(AsyncClient.get_prefix)
    follow_prefix = _iterating(AsyncClient.follow_prefix)
    rate_limit = _blocking(AsyncClient.rate_limit)

    get_field = _blocking(AsyncClient.get_field)
    get_hash = _blocking(AsyncClient.get_hash)
    get_hash_versioned = _blocking(AsyncClient.get_hash_versioned)
    set_fields = _blocking(AsyncClient.set_fields)
    delete_fields = _blocking(AsyncClient.delete_fields)
    increment_field = _blocking(AsyncClient.increment_field)
    follow_hash = _iterating(AsyncClient.follow_hash)

    lock = _adapted(AsyncClient.lock, Lock)
    campaign = _adapted(AsyncClient.campaign, Lock)
    leader = _blocking(AsyncClient.leader)
    follow_leader = _iterating(AsyncClient.follow_leader)
    join = _adapted(AsyncClient.join, Lock)
    members = _blocking(AsyncClient.members)
    follow_members = _iterating(AsyncClient.follow_members)

    publish = _blocking(AsyncClient.publish)
    publish_full = _blocking(AsyncClient.publish_full)
    publish_many = _blocking(AsyncClient.publish_many)
    submit = _adapted(AsyncClient.submit, _submitted)
    job = _adapted(AsyncClient.job, JobHandle)
    find_job = _adapted(AsyncClient.find_job, _found)
    history = _iterating(AsyncClient.history)
    jobs = _iterating(AsyncClient.jobs)
    tenants = _iterating(AsyncClient.tenants)
    remove_jobs = _blocking(AsyncClient.remove_jobs)
    retry_jobs = _blocking(AsyncClient.retry_jobs)
    pause_topic = _blocking(AsyncClient.pause_topic)
    resume_topic = _blocking(AsyncClient.resume_topic)
    configure_topic = _blocking(AsyncClient.configure_topic)
    configure_tenant = _blocking(AsyncClient.configure_tenant)
    worker = _adapted(AsyncClient.worker, _for_blocking_handlers)
    schedules = _blocking(AsyncClient.schedules)
    remove_schedule = _blocking(AsyncClient.remove_schedule)
    fetch = _blocking(AsyncClient.fetch)
    ack = _blocking(AsyncClient.ack)
    nack = _blocking(AsyncClient.nack)
    extend = _blocking(AsyncClient.extend)


def inner_of(client: Client | AsyncClient) -> AsyncClient:
    return client._inner if isinstance(client, Client) else client


def connect(
    url: str | None = None,
    *,
    ca_file: str | os.PathLike[str] | None = None,
    timeout: Duration = 30,
    database: int | None = None,
    strict: bool | None = None,
    exact_values: bool = True,
) -> Client:
    """Returns a blocking client that is connected and logged in.

    `url` is `quorates://user:password@host1,host2:7411`; `quorate://` has no TLS. The default is
    the variable QUORATE_URL, and then `quorate://127.0.0.1`. `ca_file`, or QUORATE_CA_FILE, names
    the certificates to trust instead of the system's, and switches TLS on. In a cluster with one
    shard, the client uses the leader if that is near. `?prefer=first` at the end of the URL selects
    the first node that answers instead.

    Keys are in the database that the URL's path names, from `/0` (the default) to `/15`. `database`
    overrides it. Locks and topics, with their results and schedules, belong to no database.

    `timeout` limits each call, with all its retries. If a call has a `wait`, that is added.

    A transaction or a job commits nothing if one of its commands fails. With `strict=False`, a
    transaction that has only commands of Redis behaves as in Redis: the other commands take effect.

    JSON changes some values: a tuple comes back as a list, and the key 7 as "7". The client refuses
    such a body, step, signal, result or progress. With `exact_values=False`, it only warns once.

    The client tries the nodes in their order, and changes to the next one when a node fails. Each
    write still takes effect once.
    """
    return Client(
        url, ca_file=ca_file, timeout=timeout, database=database, strict=strict, exact_values=exact_values
    ).__enter__()
