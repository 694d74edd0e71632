"""The driver of the Python client for asyncio. Each activity is a task, and all share a client."""

import asyncio
import sys
from collections import defaultdict

from python_events import PAUSE, report, report_failure

import quorate

q = quorate.AsyncClient()


async def goes_on(stop: asyncio.Event) -> bool:
    await asyncio.sleep(PAUSE)
    return not stop.is_set()


async def count(stop: asyncio.Event, key: str) -> None:
    while await goes_on(stop):
        report("counted", key, await q.increment(key))


async def publish(stop: asyncio.Event, topic: str) -> None:
    number = 0
    while await goes_on(stop):
        number += 1
        await q.publish(topic, number)
        report("published", topic, number)


async def work(stop: asyncio.Event, topic: str) -> None:
    @q.worker(topic, concurrency=4, lease=3)
    async def worker(job: quorate.Job) -> None:
        job.transaction.increment(f"{topic}:done:{int(job.body)}")
        report("worked", topic, int(job.body))

    stopping = asyncio.create_task(stop.wait())
    stopping.add_done_callback(lambda _: worker.stop())
    await worker.run()


async def contend(stop: asyncio.Event, name: str) -> None:
    while await goes_on(stop):
        try:
            async with q.lock(name, ttl=3) as lock:
                value = int(await q.get(f"{name}:value") or 0) + 1
                await q.set(f"{name}:value", value, fence=lock)
                report("wrote", name, value, lock.token)
        except (quorate.FencedError, quorate.LockLostError):
            pass


async def hold(stop: asyncio.Event, name: str, ttl_ms: str) -> None:
    try:
        async with q.lock(name, ttl=int(ttl_ms) / 1000) as lock:
            report("held", name, lock.token)
            await lock.wait_lost()
            report("lost", name)
            await stop.wait()
    except quorate.LockLostError:
        pass


async def follow(stop: asyncio.Event, key: str) -> None:
    async for state in q.follow(key):
        report("saw", key, int(state.value or 0))


async def perform(activity: str, stop: asyncio.Event, name: str, *arguments: str) -> None:
    try:
        await globals()[activity](stop, name, *arguments)
    except quorate.ClosedError:
        pass
    except Exception as error:
        report_failure(name, error)


async def main() -> None:
    stops: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)
    tasks: defaultdict[str, list[asyncio.Task[None]]] = defaultdict(list)
    async with q:
        while line := await asyncio.to_thread(sys.stdin.readline):
            command, name, *arguments = line.split()
            if command == "stop":
                stops[name].set()
                await asyncio.gather(*tasks[name])
                report("stopped", name)
            else:
                tasks[command].append(asyncio.create_task(perform(command, stops[command], name, *arguments)))


if __name__ == "__main__":
    asyncio.run(main())
