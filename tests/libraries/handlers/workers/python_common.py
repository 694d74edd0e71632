"""What both Python workers share. README.md describes their arguments and events."""

import concurrent.futures
import faulthandler
import functools
import itertools
import json
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import python_bugs
import quorate

GRACE = 0.1
STALL = 0.5

_raised: set[tuple[bytes, str]] = set()
_ended: set[tuple[bytes, int]] = set()


def _text(name: str | bytes) -> str:
    """The functions here also get the job of a task, whose names are text."""
    return name if isinstance(name, str) else name.decode()


def is_next(job: quorate.Job) -> bool:
    return bool(job.body == b"next" if isinstance(job, quorate.Job) else job.data == "next")


def task_of(topic: str) -> quorate.Task[str, str, str]:
    return quorate.Task(topic, str, str, message=str, keep=3600)


def workers_of(q: Any, plans: list[tuple[Any, str, dict[str, Any]]]) -> list[Any]:
    """Returns objects with `run` and `stop`. One of them may be an app."""
    workers = []
    app: Any = None
    slots = 0
    for handler, topic, options in plans:
        is_task = options.pop("is_task")
        if options.pop("in_app"):
            app = app or (quorate.App() if isinstance(q, quorate.Client) else quorate.AsyncApp())
            app.handler(task_of(topic), **options)(handler)
            slots += options["concurrency"]
        elif is_task:
            workers.append(q.task(task_of(topic)).worker(grace=GRACE, **options)(handler))
        else:
            workers.append(q.worker(topic, grace=GRACE, **options)(handler))
    if app:
        run = functools.partial(app.run, q, concurrency=slots, grace=GRACE)
        workers.append(SimpleNamespace(run=run, stop=app.stop))
    return workers


def report(event: str, job: quorate.Job | None = None, text: str = "", **details: object) -> None:
    place = {"topic": _text(job.topic), "attempt": job.attempt} if job else {}
    # One short system call, so that the lines of threads do not mix.
    os.write(1, json.dumps({"event": event, "text": text[:500], **place, **details}).encode() + b"\n")


class _LogReporter(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        report("log", text=record.getMessage())


def load(helpers: dict[str, Any]) -> list[tuple[Any, str, dict[str, Any]]]:
    """Returns the handler, the topic and the options of each worker."""
    faulthandler.register(signal.SIGQUIT, chain=True)
    if bug := os.environ.get("DELIBERATE_BUG"):
        getattr(python_bugs, bug)()
    logging.getLogger("quorate").addHandler(_LogReporter())
    names = {**helpers, "quorate": quorate, "expect": expect, "first_time": first_time, "rounds": rounds}
    names |= {"result_of": result_of, "task_of": task_of}
    exec(compile(Path(sys.argv[1]).read_text(), sys.argv[1], "exec"), names)
    return [
        (
            names[it["handler"]],
            it["topic"],
            {
                "concurrency": it["concurrency"],
                "time_limit": it["time_limit_ms"] / 1000 or None,
                "is_task": it["is_task"],
                "in_app": it["in_app"],
            },
        )
        for it in json.loads(sys.argv[3])
    ]


def in_thread(work: Callable[[], object]) -> concurrent.futures.Future[object]:
    """Unlike the thread of an executor, this one does not delay the end of the process."""
    future: concurrent.futures.Future[object] = concurrent.futures.Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def note_delivery(job: quorate.Job) -> None:
    def note_outcome(error: BaseException | None) -> None:
        _ended.add((job.topic, job.attempt))
        report("outcome", job, "" if error is None else repr(error))

    identity = f"{_text(job.name or b'')} {job.idempotency_key('began')}"
    report("began", job, identity, failures=job.failures)
    job.on_outcome(note_outcome)


def note_finding(
    handle: quorate.JobHandle | quorate.AsyncJobHandle, state: str, events: list[quorate.JobEvent]
) -> None:
    words = [str(handle.id), state, *(event.outcome for event in events)]
    report("found", text=" ".join(words), topic=handle.topic.decode())


def result_of(child: str) -> str:
    name = child.partition(".")[0]
    return name.ljust((1017, 10, 2000, 1018, 70_000)[int(name[-1]) % 5], "_")


def note_end_of_stall(job: quorate.Job) -> None:
    if (job.topic, job.attempt) not in _ended:
        report("outlasted", job)


def expect(job: quorate.Job, value: object, expected: object) -> None:
    if value != expected:
        report("wrong", job, f"{value!r} instead of {expected!r}")


def first_time(job: quorate.Job, name: str) -> bool:
    is_first = (job.topic, name) not in _raised
    _raised.add((job.topic, name))
    return is_first


def rounds(job: quorate.Job) -> Iterator[int]:
    for number in itertools.count():
        if event := {50: "loops", 12_000: "spins"}.get(number):
            report(event, job)
        yield number
