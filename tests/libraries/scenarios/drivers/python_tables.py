"""What both Python drivers do for the tables. With asyncio, the driver awaits what these return."""

import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from python_events import report

import quorate

PLANNED = "a planned failure"
_HEADERS = {f"h{number}": "" for number in range(33)}


def begin(job: quorate.Job, topic: str) -> list[str]:
    """Returns the steps of a job."""

    def report_outcome(error: BaseException | None) -> None:
        kind = "postponed" if isinstance(error, quorate.Postpone) else "error"
        report("outcome", topic, kind if error else "ok")

    job.on_outcome(report_outcome)
    letter = job.dead_letter
    report("obeys", topic, *([letter.topic.decode(), letter.group.decode(), letter.reason] if letter else []))
    return job.body.decode().split("+")


def take_step(job: quorate.Job, topic: str, step: str) -> object:
    """Takes a step that needs no wait, and returns the job's result."""
    step, _, days = step.partition("-")
    delay = int(days) * 86_400 if days else 3600
    match step:
        case "write":
            job.transaction.increment(f"{topic}:done")
        case "forward":
            job.transaction.publish(f"{topic}:next", "")
        case "share":
            job.transaction.publish(f"{topic}:next", "", tenant="acme")
        case "headers":
            job.transaction.publish(f"{topic}:next", "", headers=_HEADERS)
        case "watch":
            job.transaction.watch(f"{topic}:watched", 0)
        case "fence":
            job.transaction.fence(SimpleNamespace(name=f"{topic}:lock", token=1))
        case "raise":
            raise RuntimeError(PLANNED)
        case "reject":
            raise quorate.Reject(PLANNED)
        case "retry":
            raise quorate.Retry(delay)
        case "postpone":
            raise quorate.Postpone(delay)
        case "large":
            return "x" * (9 << 20)
        case "medium":
            return "x" * (600 << 10)
        case "function":
            return time.sleep
    return None


def report_answer(topic: str, error: quorate.JobError) -> None:
    report(
        "answer",
        topic,
        "failed" if isinstance(error, quorate.JobFailedError) else "gone",
        *str(error).split(),
    )


_TIMES: dict[str, Callable[[Any, str, Any], Any]] = {
    "set_ttl": lambda q, name, time: q.set(name, "", ttl=time),
    "transaction_ttl": lambda q, name, time: q.commit(quorate.Transaction().set(name, "", ttl=time)),
    "expire": lambda q, name, time: q.expire(name, time),
    "delay": lambda q, name, time: q.publish(name, "", delay=time),
    "message_ttl": lambda q, name, time: q.publish(name, "", ttl=time),
    "result_ttl": lambda q, name, time: q.submit(name, "", result_ttl=time),
    "lock_ttl": lambda q, name, time: q.lock(name, ttl=time).acquire(),
    "backoff": lambda q, name, time: q.configure_topic(name, backoff=[time]),
    "dedup": lambda q, name, time: q.configure_topic(name, dedup=time),
    "rate_time": lambda q, name, time: q.configure_topic(name, rate=(7, time)),
}
_COUNTS: dict[str, Callable[[Any, str, Any], Any]] = {
    "increment": lambda q, name, count: q.increment(name, count),
    "priority": lambda q, name, count: q.publish(name, "", priority=count),
    "slots": lambda q, name, count: q.lock(name, slots=count).acquire(),
    "max_failures": lambda q, name, count: q.configure_topic(name, max_failures=count),
    "max_length": lambda q, name, count: q.configure_topic(name, max_length=count),
    "key_limit": lambda q, name, count: q.configure_topic(name, key_limit=count),
    "max_leased": lambda q, name, count: q.configure_topic(name, max_leased=count),
    "rate": lambda q, name, count: q.configure_topic(name, rate=(count, 1)),
}
REFUSALS = (quorate.UsageError, quorate.RefusedError, TypeError)


def make_call(q: object, name: str, call: str, value: str, unit: str) -> Any:
    if unit == "ms":
        return _TIMES[call](q, name, float(value) / 1000)
    return _COUNTS[call](q, name, int(value) if value.lstrip("-").isdigit() else float(value))


def read_order(job: quorate.Job, topic: str, version: str) -> bool:
    """Returns True if the handler must hang."""
    order = job.data["order"]
    if version == "old" and not isinstance(order, int):
        raise TypeError("the order is no number")
    job.transaction.increment(f"{topic}:done:{order}")
    if must_hang := version == "old" and order == 0:
        report("hangs", topic)
    return must_hang


def ring(job: quorate.Job, topic: str) -> None:
    job.transaction.increment(f"{topic}:done:{job.body.decode()}")
    job.on_outcome(lambda error: error or report("rang", topic, job.body.decode()))
