"""Runs generated handlers with the asyncio API of Python."""

import asyncio
import functools
import sys
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import quorate
from python_common import (
    STALL,
    in_thread,
    is_next,
    load,
    note_delivery,
    note_end_of_stall,
    note_finding,
    report,
    workers_of,
)


async def first_of(*branches: Awaitable[object]) -> object:
    tasks = [asyncio.ensure_future(branch) for branch in branches]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        for task in tasks:
            task.cancel()


async def through_thread(call: Callable[[], Coroutine[Any, Any, object]]) -> object:
    """Makes the call in a thread, as blocking code must that uses an async job."""
    loop = asyncio.get_running_loop()
    return await asyncio.wrap_future(
        in_thread(lambda: asyncio.run_coroutine_threadsafe(call(), loop).result())
    )


async def stall(job: quorate.Job) -> None:
    report("stalls", job)
    try:
        await asyncio.sleep(STALL)
        note_end_of_stall(job)
    finally:
        report("stalled", job)


async def hang(job: quorate.Job) -> None:
    ended: list[object] = []
    job.on_outcome(ended.append)
    if job.lost or ended:
        raise OSError("the job is over")
    report("hangs", job)
    await asyncio.Event().wait()


def cancel_after_delivery(job: quorate.Job, task: asyncio.Task[object]) -> None:
    job.on_outcome(lambda _: task.get_loop().call_soon(task.cancel))


async def handle(handler: Callable[[quorate.Job], Awaitable[object]], job: quorate.Job) -> str:
    if is_next(job):
        await job.lock(job.topic)
    else:
        note_delivery(job)
        await handler(job)
    return "done"


async def tick_or_steer(q: quorate.AsyncClient, job: quorate.Job) -> None:
    if not job.body:
        report("tick")
        return
    verb, topic = job.body.decode().split()
    if not (handle := await q.find_job(topic, "program")):
        return
    note_finding(handle, await handle.state(), await handle.history())
    if verb != "look":
        if (again := await q.submit(topic, "program", name="program")).duplicate:
            report("duplicate", text=str(again.id), topic=topic)
        await (handle.retry if verb == "retry" else handle.cancel)(children=True)


async def main() -> None:
    helpers: list[Callable[..., Any]] = [first_of, through_thread, stall, hang, cancel_after_delivery]
    plans = load({"asyncio": asyncio} | {helper.__name__: helper for helper in helpers})
    async with quorate.AsyncClient(strict=True) as q:
        plans = [(functools.partial(handle, handler), topic, options) for handler, topic, options in plans]
        workers = workers_of(q, plans)
        workers.append(q.worker(sys.argv[2])(functools.partial(tick_or_steer, q)))
        await asyncio.gather(*(worker.run() for worker in workers))


if __name__ == "__main__":
    asyncio.run(main())
