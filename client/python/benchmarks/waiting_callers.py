"""Measures how soon callers hear of the end of their jobs: `waiting_callers.py SERVER`.

All callers are tasks of one client. A time runs from the sending of the command that ends a job,
by another client, to the error of its caller.
"""

import argparse
import asyncio
import contextlib
import time

import servers

import quorate


async def heard_at(job: quorate.AsyncJobHandle) -> float:
    """Waits for the end of a job."""
    with contextlib.suppress(quorate.JobError):
        await job.result()
    return time.monotonic()


async def measure(url: str, count: int, batch: int, is_dead: bool) -> list[float]:
    """Ends the jobs in batches, and returns the sorted times in ms."""
    async with quorate.AsyncClient(url) as callers, quorate.AsyncClient(url) as other:
        topic = f"jobs-{batch}-{is_dead}"
        jobs = await asyncio.gather(*(callers.submit(topic, "") for _ in range(count)))
        waits = {job.id: asyncio.create_task(heard_at(job)) for job in jobs}
        messages: list[quorate.Message] = []
        while len(messages) < count:
            messages += await other.fetch(topic, count=count, lease=600)
        await asyncio.sleep(2)
        ended_at: dict[int, float] = {}
        for start in range(0, count, batch):
            ending, transaction = messages[start : start + batch], quorate.Transaction()
            for message in ending:
                if is_dead:
                    transaction.call("NACK", topic, f"{message.id}@1", "DEAD")
                else:
                    transaction.remove_jobs(topic, message.id)
            ended_at |= dict.fromkeys((message.id for message in ending), time.monotonic())
            await other.commit(transaction)
        return sorted([(await wait - ended_at[id]) * 1000 for id, wait in waits.items()])


def main() -> None:
    """Prints a row for each way in which the jobs end."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", help="the program quorate-server")
    parser.add_argument("--callers", type=int, default=1000, help="at most 4096")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        url = f"quorate://{servers.start_cluster(stack, options.server, 3).leader().address}"
        print(f"{'jobs':24}{'median, ms':>12}{'slowest, ms':>12}")
        for batch, when in ((1, "in turn"), (options.callers, "at once")):
            for is_dead in (True, False):
                times = asyncio.run(measure(url, options.callers, batch, is_dead))
                name = f"{'dead' if is_dead else 'cancelled'}, {when}"
                print(f"{name:24}{times[len(times) // 2]:12.1f}{times[-1]:12.1f}")


if __name__ == "__main__":
    main()
