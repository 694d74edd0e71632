"""The handlers and schedules of an app. They need no connection."""

import contextlib
import functools
import inspect
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from .._arguments import Duration, Name, shown, word
from .._errors import Error, UsageError
from .._jobs.format import RESULT_HEADER, to_json
from .._schedules import Plan, make_rule
from .._tasks.task import Task
from .._values import ValuePolicy
from .._worker.settings import AnyTask, Handler, label_of, topic_of

Selection = Iterable[AnyTask | Name] | AnyTask | Name | None


class ScheduleOptions(NamedTuple):
    jobs: AnyTask | Name
    name: Name
    body: Any
    every: Duration | None
    cron: str | None
    timezone: str
    overlap: bool

    def plan(self, handler: Handler, values: ValuePolicy) -> Plan:
        topic, name, body = handler.source.topic, word(self.name), self.body
        rule = make_rule(self.every, self.cron, self.timezone)
        if task := self.jobs if isinstance(self.jobs, Task) else handler.task:
            headers = {RESULT_HEADER: task._retention.keep_ms}
            return Plan(topic, name, rule, task._body.encode("the body", body), self.overlap, headers=headers)
        stored = None if body is None else to_json(body) if handler.is_json else word(body)
        if handler.is_json:
            values.check("body", body)
        return Plan(topic, name, rule, stored, self.overlap, handler.is_json)


class Registry:
    def __init__(self, *, is_blocking: bool) -> None:
        self.handlers: dict[tuple[bytes, bytes], Handler] = {}
        """By topic and group."""
        self._is_blocking = is_blocking
        self._schedules: dict[tuple[bytes, bytes], ScheduleOptions] = {}
        """By topic and name."""

    def add_handler(self, handler: Handler) -> None:
        label = label_of(handler.task or handler.source.topic)
        if self._is_blocking and inspect.iscoroutinefunction(handler.function):
            raise UsageError(f"the handler of {label} is async, so it needs an AsyncApp or an AsyncClient")
        earlier = self.handlers.setdefault((handler.source.topic, handler.source.group_name), handler)
        if earlier is not handler:
            names = f"{_name_of(earlier.function)} and {_name_of(handler.function)}"
            raise UsageError(f"{label} has two handlers, {names}; remove one")

    def add_schedule(self, options: ScheduleOptions) -> None:
        if self._schedules.setdefault((topic_of(options.jobs), word(options.name)), options) is not options:
            raise UsageError(f"{label_of(options.jobs)} has two schedules named {options.name!r}; rename one")

    def select(self, only: Selection, values: ValuePolicy) -> tuple[list[Handler], list[Plan]]:
        """Checks all schedules, also those that `only` leaves out."""
        first_handlers = {topic: handler for (topic, _), handler in reversed(self.handlers.items())}
        plans = []
        for (topic, _), options in self._schedules.items():
            label = label_of(options.jobs)
            if topic not in first_handlers:
                raise UsageError(f"{label} has a schedule but no handler; import the handler's module")
            with naming(f"the schedule {options.name!r} of {label}"):
                plans.append(options.plan(first_handlers[topic], values))
        if not self.handlers:
            raise UsageError("the app has no handler; import the modules that add handlers before it runs")
        listed = first_handlers if only is None else [only] if isinstance(only, str | bytes | Task) else only
        topics = set(map(topic_of, listed))
        if not topics:
            raise UsageError("the 'only' option is empty; pass None to run all")
        for topic in topics - first_handlers.keys():
            raise UsageError(f"the 'only' option lists {shown(topic)!r}, but the app has no handler for it")
        handlers = [handler for handler in self.handlers.values() if handler.source.topic in topics]
        return handlers, [plan for plan in plans if plan.topic in topics]


@contextlib.contextmanager
def naming(subject: str) -> Iterator[None]:
    try:
        yield
    except TypeError as error:
        raise TypeError(f"{subject}: {error}") from None
    except (Error, ValueError) as error:
        raise UsageError(f"{subject}: {error}") from None


def _name_of(function: Callable[[Any], Any]) -> str:
    named = function.func if isinstance(function, functools.partial) else function
    return f"{named.__module__}.{named.__qualname__}" if inspect.isroutine(named) else repr(named)
