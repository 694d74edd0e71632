"""The program of Python. Its first argument is `blocking` or `asyncio`. See README.md."""

import asyncio
import contextlib
import inspect
import json
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import quorate

IS_BLOCKING = sys.argv[1] == "blocking"
PLAN = json.loads(sys.argv[2])
open_gates: set[str] = set()


def report(event: str, **fields: object) -> None:
    # One system call, so that the lines of threads do not mix.
    os.write(1, json.dumps({"event": event, **fields}).encode() + b"\n")


class LogReporter(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        report("log", level=record.levelname.lower(), text=record.getMessage()[:1000])


def task_of(topic: str) -> quorate.Task[str, str, str]:
    return quorate.Task(topic, str, str, message=str, keep=3600)


async def value_of(call: Any) -> Any:
    return await call if inspect.isawaitable(call) else call


async def nap(seconds: float) -> None:
    await value_of((time if IS_BLOCKING else asyncio).sleep(seconds))


def lock_in_step(job: Any, name: str) -> Any:
    async def token() -> int:
        return (await job.lock(name)).token

    return job.lock(name).token if IS_BLOCKING else token()


def body_of(job: Any) -> str:
    if not isinstance(job, quorate.Job):
        return job.data
    with contextlib.suppress(ValueError):
        if isinstance(body := json.loads(job.body), str):
            return body
    return "pass"


async def obey_all(job: Any, body: str) -> str:
    results = [await obey(job, *part.split(" ", 2)) for part in body.split(" ; ")]
    return results[-1]


async def obey(job: Any, verb: str, argument: str = "", rest: str = "") -> str:
    match verb:
        case "nap":
            await nap(int(argument) / 1000)
        case "gate" | "stuck":
            while argument not in open_gates:
                with contextlib.suppress(*[asyncio.CancelledError] * (verb == "stuck")):
                    await nap(0.02)
        case "crash":
            await nap(0.1)
            os._exit(9)
        case "raise":
            raise ValueError("a planned failure")
        case "reject":
            raise quorate.Reject("a planned failure")
        case "retry" | "flaky" if verb == "retry" or not job.failures:
            raise quorate.Retry(0.001)
        case "twice":
            await value_of(job.step("same", lambda: 1))
            await value_of(job.step("same", lambda: 2))
        case "write":
            job.transaction.increment(argument)
        case "lock":
            await value_of(job.lock(argument))
        case "hold":
            await value_of(job.lock(argument))
            await obey_all(job, rest)
        case "guarded":
            try:
                await value_of(job.step("locked", lambda: lock_in_step(job, argument)))
            except Exception, quorate.Suspended:
                raise quorate.Reject("a planned failure") from None
        case "try":
            try:
                await value_of(job.lock(argument, wait=0))
            except quorate.LockTimeoutError:
                raise quorate.Reject("a planned failure") from None
        case "within":
            with contextlib.suppress(quorate.LockTimeoutError):
                await value_of(job.lock(argument, wait=int(rest) / 1000))
        case "client":
            await value_of(job.client.increment(argument))
        case "large":
            return "x" * int(argument)
        case "spawn":
            child = await value_of(job.spawn("child", task_of(argument), rest))
            return await value_of(child.result())
        case "follow":
            job.transaction.submit(task_of(argument), rest, unique=rest)
        case "next" if isinstance(job, quorate.Job):
            job.transaction.publish(argument, rest.partition(" ")[2], json=True)
        case "next" | "direct":
            name, _, body = rest.partition(" ")
            task, options = task_of(argument), {} if name == "-" else {"name": name}
            if verb == "next":
                job.transaction.submit(task, body, **options)
            else:
                await value_of(job.client.task(task).submit(body, **options))
        case "send":
            job.transaction.send(task_of(argument), rest, "hello")
        case "many":
            children = await value_of(job.spawn_many("part", task_of(argument), rest.split(",")))
            await value_of(job.join(children))
            return ",".join([await value_of(child.result()) for child in children])
        case "step":
            return await value_of(job.step(argument, lambda: as_call(obey_all(job, rest))))
        case "under":
            lock = job.client.lock(argument)
            await value_of(lock.acquire())
            try:
                return await obey_all(job, rest)
            finally:
                await value_of(lock.release())
        case "add":
            job.transaction.set(argument, int(await value_of(job.client.get(argument)) or 0) + 1)
        case "obey":
            return await obey_all(job, (await value_of(job.client.get(argument))).decode())
        case "postpone":
            raise quorate.Postpone(int(argument) / 1000)
        case "exit":
            sys.exit(2)
    return body_of(job)


async def handle(topic: str, group: str | None, job: Any) -> str | None:
    is_plain, body = isinstance(job, quorate.Job), body_of(job)
    scheduled_at, unread = None if is_plain else job.scheduled_at, job.headers.get("quorate-unread")
    details = {
        "attempt": job.attempt,
        "failures": job.failures,
        "scheduled_at_ms": scheduled_at and round(scheduled_at.timestamp() * 1000),
        "group": group,
        "key": None if is_plain else job.idempotency_key(""),
        "unread": unread and unread.decode(),
    }
    report("began", topic=topic, body=body, at_ms=time.time() * 1000, **details)
    try:
        result = await obey_all(job, body)
        return None if is_plain else result
    finally:
        report("ended", topic=topic, body=body)


def as_call(work: Any) -> Any:
    """Gives a coroutine to the library: as it is, or as its result if handlers block."""
    if not IS_BLOCKING:
        return work
    try:
        return work.send(None)
    except StopIteration as end:
        return end.value


def handler_of(topic: str, group: str | None) -> Callable[[Any], Any]:
    return lambda job: as_call(handle(topic, group, job))


def options_of(fields: dict[str, Any]) -> dict[str, Any]:
    return {
        name.removesuffix("_ms"): it / 1000 if name.endswith("_ms") else it for name, it in fields.items()
    }


def read_commands(health: Callable[[], quorate.Health]) -> None:
    # A thread that waits in the buffered `sys.stdin` can abort the interpreter's exit.
    with open(0, "rb", buffering=0, closefd=False) as commands:
        for line in commands:
            if line.startswith(b"open"):
                open_gates.add(line.split()[1].decode())
            else:
                found = health()
                report("health", alive=found.alive, ready=found.ready)


async def set_up(app: Any, client: Any) -> None:
    for options in map(options_of, PLAN.pop("tasks")):
        topic = options.pop("topic")
        task = topic if options.pop("plain", False) else task_of(topic)
        if every := options.pop("every", None):
            app.schedule(task, "tick", "pass", every=every)
        app.handler(task, **options)(handler_of(topic, options.get("group")))
    max_crashes, dead_ttl_ms = PLAN.pop("max_crashes", None), PLAN.pop("dead_ttl_ms", None)
    for task in app.tasks:
        await value_of(client.configure_topic(task.topic, max_crashes=max_crashes))
        dead_ttl = dead_ttl_ms and dead_ttl_ms / 1000
        await value_of(client.configure_topic(f"{task.topic}.dlq", dead_ttl=dead_ttl))


def start(app: Any, client: Any, health: Callable[[], quorate.Health]) -> Any:
    threading.Thread(target=read_commands, args=[health], daemon=True).start()
    run = app.run_until_empty if PLAN.pop("until_empty", False) else app.run
    return run(client, **options_of(PLAN))


async def run_asyncio() -> None:
    app, loop = quorate.AsyncApp(**options_of(PLAN.pop("defaults", {}))), asyncio.get_running_loop()
    async with quorate.AsyncClient() as q:
        await set_up(app, q)
        await start(app, q, lambda: asyncio.run_coroutine_threadsafe(app.health(), loop).result())


def main() -> None:
    logging.getLogger("quorate").addHandler(LogReporter())
    try:
        if IS_BLOCKING:
            app = quorate.App(**options_of(PLAN.pop("defaults", {})))
            q = quorate.Client()
            as_call(set_up(app, q))
            start(app, q, app.health)
        else:
            asyncio.run(run_asyncio())
    except Exception as error:
        report("exit", error=repr(error))
    else:
        report("exit", error=None)


if __name__ == "__main__":
    main()
