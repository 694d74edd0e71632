"""Measures durable steps: `durable_steps.py SERVER rate|memory [--postgres URL]`.

`rate` runs jobs with ten empty steps, 16 at a time. With `--postgres`, it does the same in DBOS,
which must be installed. `memory` leaves jobs with three small steps asleep on one node.
"""

import argparse
import asyncio
import contextlib
import importlib
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import servers

import quorate

AT_A_TIME = 16
STEPS = 10
BATCH = 1000


async def steps_per_second(url: str, jobs: int) -> float:
    """Includes the publication and the end of each job."""
    async with quorate.AsyncClient(url) as q:

        @q.worker("flows", concurrency=AT_A_TIME)
        async def worker(job: quorate.Job) -> None:
            for number in range(STEPS):
                await job.step(f"step {number}", lambda: 7)

        async def call(count: int) -> None:
            for _ in range(count):
                await (await q.submit("flows", "")).result()

        async with worker.running():
            await call(10)
            begun_at = time.monotonic()
            await asyncio.gather(*(call(jobs // AT_A_TIME) for _ in range(AT_A_TIME)))
            return jobs // AT_A_TIME * AT_A_TIME * STEPS / (time.monotonic() - begun_at)


def steps_per_second_of_dbos(url: str, jobs: int) -> float:
    """Each thread calls its workflows directly, which is quicker than a queue of DBOS."""
    dbos: Any = importlib.import_module("dbos").DBOS
    dbos(config={"name": "benchmark", "system_database_url": url, "log_level": "WARNING"})
    step = dbos.step(name="step")(lambda: 7)
    workflow = dbos.workflow(name="flow")(lambda _: [step() for _ in range(STEPS)] and None)
    dbos.launch()
    with ThreadPoolExecutor(AT_A_TIME) as pool:
        list(pool.map(workflow, range(AT_A_TIME)))
        begun_at = time.monotonic()
        list(pool.map(workflow, range(jobs)))
        rate = jobs * STEPS / (time.monotonic() - begun_at)
    dbos.destroy()
    return rate


async def leave_asleep(url: str, jobs: int) -> int:
    """Returns the memory of the node. The steps of a batch share a transaction, to save time."""
    async with quorate.AsyncClient(url) as q:
        for _ in range(jobs // BATCH):
            await q.publish_many("flows", [b"order 1234567"] * BATCH)
            receipts = [f"{job.id}@{job.attempt}" for job in await q.fetch("flows", count=BATCH, lease=600)]
            for name in ("charge", "reserve", "notify"):
                steps = quorate.Transaction()
                for receipt in receipts:
                    steps.call("QSTEP", "flows", receipt, name, 'json:"ch_1234567890"')
                await q.commit(steps)
            await asyncio.gather(
                *(q.call("QWAIT", "flows", it, "SLEEP", "pause", 86_400_000) for it in receipts)
            )
        assert (await q.call("QINFO", "flows"))["groups"][0]["delayed"] == jobs // BATCH * BATCH
        return int((await q.call("INFO", "memory")).partition(b"used_memory_rss:")[2].split()[0])


def main() -> None:
    """Prints the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", help="the program quorate-server")
    parser.add_argument("figure", choices=["rate", "memory"])
    parser.add_argument("--jobs", type=int, help="default: 2,000 for the rate, and a million for the memory")
    parser.add_argument("--postgres", metavar="URL", help="a database that DBOS may fill")
    options = parser.parse_args()
    for size in (1, 3) if options.figure == "rate" else (1,):
        with contextlib.ExitStack() as stack:
            url = f"quorate://{servers.start_cluster(stack, options.server, size).leader().address}"
            if options.figure == "rate":
                rate = asyncio.run(steps_per_second(url, options.jobs or 2000))
                print(f"Quorate, nodes: {size}{rate:10.0f} steps a second")
            else:
                print(f"{asyncio.run(leave_asleep(url, options.jobs or 1_000_000)) >> 20} MiB")
    if options.postgres:
        rate = steps_per_second_of_dbos(options.postgres, (options.jobs or 2000) // 4)
        print(f"DBOS{rate:23.0f} steps a second")


if __name__ == "__main__":
    main()
