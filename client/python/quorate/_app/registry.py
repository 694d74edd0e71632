"""The handlers and schedules of an app. They need no connection until they become workers."""

import contextlib
import functools
import inspect
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from .._arguments import Duration, positive_seconds
from .._async_client import AsyncClient
from .._blocking import Client, TaskWorker
from .._errors import Error, UsageError
from .._tasks.task import Task, check_task
from .._tasks.worker import AsyncTaskWorker

AnyTask = Task[Any, Any, Any]
Selection = Iterable[AnyTask | str] | AnyTask | str | None


class _Handler(NamedTuple):
    task: AnyTask
    function: Callable[[Any], Any]
    concurrency: int | None
    options: dict[str, Any]


class Registry:
    def __init__(self, *, is_blocking: bool) -> None:
        self._is_blocking = is_blocking
        self._handlers: dict[str, _Handler] = {}
        self._schedules: dict[str, dict[str, dict[str, Any]]] = {}
        """The arguments of each schedule, by topic and name."""

    @property
    def tasks(self) -> tuple[AnyTask, ...]:
        return tuple(handler.task for handler in self._handlers.values())

    def add_handler(
        self, task: AnyTask, function: Callable[[Any], Any], concurrency: int | None, **options: Any
    ) -> None:
        if not callable(function):
            raise TypeError(f"the handler of the task {task.topic!r} must be a function, not {function!r}")
        if self._is_blocking and inspect.iscoroutinefunction(function):
            raise UsageError(f"the handler of the task {task.topic!r} is async, so it needs an AsyncApp")
        if earlier := self._handlers.get(task.topic):
            names = f"{_name_of(earlier.function)} and {_name_of(function)}"
            raise UsageError(f"the task {task.topic!r} has two handlers, {names}; remove one")
        self._handlers[task.topic] = _Handler(task, function, concurrency, options)

    def add_schedule(self, task: AnyTask, name: str, **arguments: Any) -> None:
        check_task(task)
        schedules = self._schedules.setdefault(task.topic, {})
        if name in schedules:
            raise UsageError(f"the task {task.topic!r} has two schedules named {name!r}; rename one")
        schedules[name] = arguments

    def workers(
        self, client: Client | AsyncClient, only: Selection, concurrency: int, grace: Duration
    ) -> list[AsyncTaskWorker[Any, Any]]:
        """Checks all tasks, also those that `only` leaves out."""
        expected = Client if self._is_blocking else AsyncClient
        if not isinstance(client, expected):
            raise TypeError(f"this app needs a quorate.{expected.__name__}, not {type(client).__name__}")
        for topic in self._schedules.keys() - self._handlers.keys():
            raise UsageError(f"the task {topic!r} has a schedule but no handler; import the handler's module")
        if not self._handlers:
            raise UsageError("the app has no handler; import the modules that add handlers before it runs")
        workers = {
            topic: self._worker(client, it, concurrency, grace) for topic, it in self._handlers.items()
        }
        return [workers[topic] for topic in self._selected(only)]

    def _worker(
        self, client: Client | AsyncClient, handler: _Handler, concurrency: int, grace: Duration
    ) -> AsyncTaskWorker[Any, Any]:
        topic = handler.task.topic
        limit = concurrency if handler.concurrency is None else handler.concurrency
        options = dict(handler.options)
        lock_wait = options.pop("lock_wait")
        with _naming(f"the task {topic!r}"):
            decorate = client.task(handler.task).worker(concurrency=limit, grace=grace, **options)
            worker = decorate(handler.function)
            inner = worker._inner if isinstance(worker, TaskWorker) else worker
            if lock_wait is not None:
                inner._inner._settings.handler.lock_wait = positive_seconds("lock_wait", lock_wait)
        for name, arguments in self._schedules.get(topic, {}).items():
            with _naming(f"the schedule {name!r} of the task {topic!r}"):
                worker.schedule(name, **arguments)
        return inner

    def _selected(self, only: Selection) -> Iterable[str]:
        if only is None:
            return self._handlers
        tasks = [only] if isinstance(only, str | Task) else only
        topics = dict.fromkeys(task.topic if isinstance(task, Task) else task for task in tasks)
        if not topics:
            raise UsageError("the 'only' option is empty; pass None to run all")
        for topic in topics.keys() - self._handlers.keys():
            raise UsageError(f"the 'only' option lists the task {topic!r}, but the app has no handler for it")
        return topics


@contextlib.contextmanager
def _naming(subject: str) -> Iterator[None]:
    try:
        yield
    except TypeError as error:
        raise TypeError(f"{subject}: {error}") from None
    except (Error, ValueError) as error:
        raise UsageError(f"{subject}: {error}") from None


def _name_of(function: Callable[[Any], Any]) -> str:
    named = function.func if isinstance(function, functools.partial) else function
    return f"{named.__module__}.{named.__qualname__}" if inspect.isroutine(named) else repr(named)
