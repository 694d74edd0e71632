"""The driver of the Python client for asyncio. Each activity is a task, and all share a client."""

import asyncio
import os
import sys
import time
from collections import defaultdict

import python_flows as flows
import python_tables as tables
from python_events import PAUSE, report, report_failure
from python_flows import Flow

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

    await run_until(stop, worker)


async def run_until(stop: asyncio.Event, worker: quorate.AsyncWorker) -> None:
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
        except quorate.FencedError, quorate.LockLostError:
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


async def put(stop: asyncio.Event, topic: str, body: str) -> None:
    await q.publish(topic, body)
    report("published", topic, body)


async def visit(stop: asyncio.Event, name: str) -> None:
    async with q.lock(name) as lock:
        pass
    report("visited", name, lock.token)


async def campaign(stop: asyncio.Event, name: str, address: str, ttl_ms: str) -> None:
    async with q.campaign(name, address, ttl=int(ttl_ms) / 1000) as lock:
        report("leads", name, lock.token)
        await stop.wait()


async def join(stop: asyncio.Event, name: str, address: str, ttl_ms: str) -> None:
    async with q.join(name, address, ttl=int(ttl_ms) / 1000):
        report("joined", name)
        await stop.wait()


async def handle(stop: asyncio.Event, topic: str, handlers: str, lease_ms: str, limit_ms: str) -> None:
    lease = int(lease_ms) / 1000

    @q.worker(topic, concurrency=int(handlers), lease=lease, time_limit=int(limit_ms) / 1000 or None)
    async def worker(job: quorate.Job) -> None:
        body = job.body.decode()
        report("began", topic, body, job.attempt, job.failures, int(job.is_last_attempt))
        job.transaction.increment(f"{topic}:done:{body}")
        match body.partition("-")[0]:
            case "nap":
                await asyncio.sleep(0.3)
            case "crash":
                await asyncio.sleep(0.1)
                os._exit(9)
            case "block":
                time.sleep(2 * lease)
            case "hang":
                while not job.lost:
                    await asyncio.sleep(PAUSE)
            case "add":
                await job.lock(f"{topic}:lock")
                job.transaction.set(f"{topic}:sum", int(await q.get(f"{topic}:sum") or 0) + 1)
            case "forward":
                job.transaction.publish(f"{topic}:next", body)
            case "postpone" if job.attempt <= 7:
                raise quorate.Postpone(0.01) if job.attempt < 7 else RuntimeError("a planned failure")

    await run_until(stop, worker)


async def obey(stop: asyncio.Event, topic: str, lease_ms: str, limit_ms: str) -> None:
    @q.worker(topic, lease=int(lease_ms) / 1000, time_limit=int(limit_ms) / 1000 or None)
    async def worker(job: quorate.Job) -> object:
        for step in tables.begin(job, topic):
            if step == "lock":
                await job.lock(f"{topic}:lock")
                report("locked", topic)
            while (step == "hang" and not job.lost) or (
                step == "gate" and not await q.exists(f"{topic}:gate")
            ):
                await asyncio.sleep(PAUSE)
            result = tables.take_step(job, topic, step)
        return result

    await run_until(stop, worker)


async def flow(stop: asyncio.Event, topic: str) -> None:
    @q.worker(topic, json=True)
    async def worker(job: quorate.Job) -> object:
        return await Flow(job).play(job.data)

    await run_until(stop, worker)


async def keep(stop: asyncio.Event, topic: str) -> None:
    await flows.keep(q, topic)


async def order(stop: asyncio.Event, topic: str, name: str, script: str) -> None:
    await flows.order(q, topic, name, script)


async def steer(stop: asyncio.Event, topic: str, name: str, verb: str) -> None:
    await flows.steer(q, topic, name, verb)


async def ask(stop: asyncio.Event, topic: str, body: str) -> None:
    job = await q.submit(topic, body)
    report("submitted", topic, job.id)
    try:
        await job.result()
        report("answer", topic, "result")
    except quorate.JobError as error:
        tables.report_answer(topic, error)


async def attempt(stop: asyncio.Event, name: str, *call: str) -> None:
    try:
        await tables.make_call(q, name, *call)
        report("attempted", name, "accepted")
    except tables.REFUSALS:
        report("attempted", name, "refused")


async def serve(stop: asyncio.Event, topic: str, version: str, every_ms: str) -> None:
    @q.worker(topic, concurrency=4, grace=0.5, json=True)
    async def worker(job: quorate.Job) -> None:
        if tables.read_order(job, topic, version):
            while not job.lost:
                await asyncio.sleep(PAUSE)

    @q.worker(f"{topic}:clock")
    async def clock(job: quorate.Job) -> None:
        tables.ring(job, f"{topic}:clock")

    clock.schedule("clock", every=int(every_ms) / 1000)
    async with clock.running():
        await run_until(stop, worker)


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
