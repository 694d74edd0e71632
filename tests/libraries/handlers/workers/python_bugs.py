"""Deliberate bugs, with which ../bugs.py tests the checks. Most wrap a public call of asyncio."""

import json
import logging
import signal
import sys
from collections.abc import Callable
from typing import Any

import quorate
from quorate import AsyncJobHandle, Job
from quorate._messages import Source


def _wrap(owner: type, name: str, wrapper: Callable[..., object]) -> None:
    """The wrapper gets the real method, and then its arguments."""
    real = getattr(owner, name)
    setattr(owner, name, lambda *args, **options: wrapper(real, *args, **options))


def forget_steps() -> None:
    _wrap(Job, "step", lambda real, job, name, function: real(job, f"{name}.{job.attempt}", function))


def forget_children() -> None:
    _wrap(Job, "spawn", lambda real, job, name, *rest: real(job, f"{name}.{job.attempt}", *rest))


def skip_steps() -> None:
    _wrap(Job, "step", lambda real, job, name, function: real(job, name, lambda: name))


def lose_values() -> None:
    async def step(real: Any, *args: object) -> None:
        await real(*args)

    _wrap(Job, "step", step)


def forget_messages() -> None:
    _wrap(quorate.AsyncTaskJob, "receive", lambda real, job, name: real(job, f"{name}.{job.attempt}"))


def drop_timeouts() -> None:
    _wrap(Job, "wait_for", lambda real, job, name, timeout: real(job, name))


def keep_locks() -> None:
    async def lock(real: Any, job: Job, name: bytes) -> None:
        if job.body == b"next":
            await real(job, name)
        else:
            await quorate.AsyncClient().call("LOCK", name, "OWNER", "bug", "TTL", 3_600_000)

    _wrap(Job, "lock", lock)


def hide_errors() -> None:
    async def fail() -> None:
        raise RuntimeError("something went wrong")

    _wrap(Job, "step", lambda real, job, name, function: real(job, name, fail))


def log_rejections() -> None:
    def sleep(real: Any, job: Job, *args: object) -> object:
        logging.getLogger("quorate").warning("the job of %s is rejected", job.topic.decode())
        return real(job, *args)

    _wrap(Job, "sleep", sleep)


def log_nothing() -> None:
    logging.disable()


def drop_time_limit() -> None:
    _wrap(
        quorate.AsyncClient, "worker", lambda real, *args, time_limit=None, **options: real(*args, **options)
    )


def fail_at_once() -> None:
    _wrap(Job, "sleep", lambda *args: 1 / 0)


def block_the_loop() -> None:
    def sleep(*args: object) -> None:
        while True:
            pass

    _wrap(Job, "sleep", sleep)


def die_of_sigterm() -> None:
    def lock(real: Any, job: Job, name: bytes) -> object:
        if job.body != b"next":
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        return real(job, name)

    _wrap(Job, "lock", lock)


def lose_names() -> None:
    Job.name = property(lambda job: job.body if job.attempt == 1 else None)  # type: ignore[assignment, method-assign]


def key_from_present_id() -> None:
    def key(real: Any, job: Job, label: str) -> object:
        return real(job, label if job.id == job.first_id else f"{label} {job.id}")

    _wrap(Job, "idempotency_key", key)


def delete_history() -> None:
    async def step(real: Any, job: Job, *args: object) -> object:
        await quorate.AsyncClient().configure_topic(job.topic, history=False)
        return await real(job, *args)

    _wrap(Job, "step", step)


def omit_worker() -> None:
    def fetch(real: Any, source: Source, *args: object, worker: object, **options: object) -> object:
        is_first_plan = source.topic.decode() == json.loads(sys.argv[3])[0]["topic"]
        return real(source, *args, worker=b"unknown" if is_first_plan else worker, **options)

    _wrap(Source, "fetch", fetch)


def reverse_history() -> None:
    async def history(real: Any, handle: AsyncJobHandle) -> object:
        return (await real(handle))[::-1]

    _wrap(AsyncJobHandle, "history", history)


def submit_without_name() -> None:
    _wrap(quorate.AsyncClient, "submit", lambda real, *args, name: real(*args, delay=3600))


def retry_without_children() -> None:
    _wrap(AsyncJobHandle, "retry", lambda real, handle, children: real(handle, children=False))


def cancel_without_children() -> None:
    _wrap(AsyncJobHandle, "cancel", lambda real, handle, children: real(handle, children=False))
