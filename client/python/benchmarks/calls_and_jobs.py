"""Measures this client beside redis-py, and its worker beside Celery's, in turn.

    pip install 'celery[redis]'
    python3 benchmarks/calls_and_jobs.py ../../target/release/quorate-server

Calls: one client sends one call at a time to the leader of three nodes, which redis-py uses too.
Jobs: one worker process empties a queue of empty jobs, one at a time. Celery's queue is in a
redis-server with `appendfsync always`. All figures are medians, and CPU is that of the client.
"""

import argparse
import asyncio
import contextlib
import importlib.util
import shutil
import subprocess
import sys
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator
from statistics import median
from typing import Any, NamedTuple

from empty_jobs import celery_app
from servers import running, start_cluster, start_redis

import quorate

SECONDS_FOR_EACH_CALL = 5
CALLS_IN_A_TURN = 50
SECONDS_FOR_JOBS = 40
ROUNDS_MAX = 5
JOBS = {"celery": 1000, "blocking": 20_000, "asyncio": 20_000}
BATCH = 4000
VALUE = bytes(100)

Call = Callable[[], Awaitable[object]]


class Progress(NamedTuple):
    """A line of a worker."""

    jobs: float
    seconds: float
    cpu_seconds: float
    memory_bytes: float


async def compare_calls(title: str, ours: Call, theirs: Call) -> None:
    """Lets both sides take short turns, so that a change of the machine's speed hits both."""
    times: dict[Call, list[float]] = {ours: [], theirs: []}
    cpu_times: dict[Call, list[float]] = {ours: [], theirs: []}
    until = time.monotonic() + SECONDS_FOR_EACH_CALL
    while time.monotonic() < until:
        for call in times:
            cpu_before = time.process_time()
            for _ in range(CALLS_IN_A_TURN):
                begun_at = time.perf_counter()
                await call()
                times[call].append(time.perf_counter() - begun_at)
            cpu_times[call].append((time.process_time() - cpu_before) / CALLS_IN_A_TURN)
    cells = "".join(f"{median(times[c]) * 1e6:10.0f}{median(cpu_times[c]) * 1e6:8.0f}" for c in times)
    print(f"{title:22}{cells}{median(times[ours]) / median(times[theirs]):8.2f}", flush=True)


def lock_words(owner: str) -> tuple[object, ...]:
    """Returns the command that the manual recommends for redis-py."""
    return "LOCK", "lock", "OWNER", owner, "TTL", 30_000, "WAIT", 30_000


async def compare_blocking_calls(q: quorate.Client, r: Any) -> None:
    """These coroutines never suspend."""

    async def our_set() -> None:
        q.set("key", VALUE)

    async def their_set() -> None:
        r.set("key", VALUE)

    async def our_lock() -> None:
        with q.lock("lock"):
            pass

    async def their_lock() -> None:
        r.execute_command("UNLOCK", "lock", "TOKEN", r.execute_command(*lock_words(uuid.uuid4().hex)))

    await compare_calls("SET", our_set, their_set)
    await compare_calls("lock cycle", our_lock, their_lock)


async def compare_asyncio_calls(q: quorate.AsyncClient, r: Any) -> None:
    """`r` is redis-py's client for asyncio."""

    async def our_lock() -> None:
        async with q.lock("lock"):
            pass

    async def their_lock() -> None:
        token = await r.execute_command(*lock_words(uuid.uuid4().hex))
        await r.execute_command("UNLOCK", "lock", "TOKEN", token)

    await compare_calls("SET, asyncio", lambda: q.set("key", VALUE), lambda: r.set("key", VALUE))
    await compare_calls("lock cycle, asyncio", our_lock, their_lock)


async def measure_calls(address: str) -> None:
    """Prints a row for each kind of call."""
    redis = importlib.import_module("redis")
    parser = "with" if importlib.util.find_spec("hiredis") else "without"
    print(f"Calls, beside redis-py {redis.__version__} {parser} hiredis. Goal: a ratio of at most 1.2")
    print(f"{'microseconds':22}{'quorate':>10}{'CPU':>8}{'redis-py':>10}{'CPU':>8}{'ratio':>8}")
    ours, theirs = f"quorate://{address}", f"redis://{address}"
    with quorate.connect(ours) as q, redis.from_url(theirs) as r:
        await compare_blocking_calls(q, r)
    async with (
        quorate.AsyncClient(ours) as aq,
        importlib.import_module("redis.asyncio").from_url(theirs) as r,
    ):
        await compare_asyncio_calls(aq, r)


def fill(kind: str, url: str, queue: str, jobs: int) -> None:
    """Publishes empty jobs."""
    if kind == "celery":
        with celery_app(url) as app:
            for _ in range(jobs):
                app.send_task("count", queue=queue, ignore_result=True)
        return
    with quorate.connect(url) as q:
        for done in range(0, jobs, BATCH):
            q.publish_many(queue, [b""] * min(BATCH, jobs - done))


def work(kind: str, url: str, jobs: int, steps: int) -> Iterator[Progress]:
    """Fills a new queue, starts a worker, and yields its progress before and after each step."""
    queue = uuid.uuid4().hex
    fill(kind, url, queue, jobs + 1)
    command = [sys.executable, "empty_jobs.py", kind, url, queue, str(jobs // steps)]
    with running(command, subprocess.PIPE, PYTHONWARNINGS="ignore") as worker:
        for _ in range(steps + 1):
            line = worker.stdout and worker.stdout.readline()
            if not line:
                sys.exit(f"the {kind} worker has ended")
            yield Progress(*map(float, line.split()))


def measure_jobs(url: str, redis_url: str) -> None:
    """Runs as many rounds as fit into the time, and prints a row for each kind of worker."""
    rates: dict[str, list[float]] = {kind: [] for kind in JOBS}
    cpu_times: dict[str, list[float]] = {kind: [] for kind in JOBS}
    begun_at = time.monotonic()
    for rounds in range(1, ROUNDS_MAX + 1):
        for kind, jobs in JOBS.items():
            first, last = work(kind, redis_url if kind == "celery" else url, jobs, 1)
            rates[kind].append(jobs / (last.seconds - first.seconds))
            cpu_times[kind].append((last.cpu_seconds - first.cpu_seconds) / jobs)
        if (time.monotonic() - begun_at) * (rounds + 1) / rounds > SECONDS_FOR_JOBS:
            break
    print(f"\nJobs, in {rounds} rounds. Goal: a ratio of at least 3")
    print(f"{'worker':22}{'jobs/s':>10}{'CPU in microseconds':>26}{'ratio':>8}")
    for kind in JOBS:
        rate, title = median(rates[kind]), "Celery on redis" if kind == "celery" else f"quorate, {kind}"
        ratio = rate / median(rates["celery"])
        print(f"{title:22}{rate:10.0f}{median(cpu_times[kind]) * 1e6:26.1f}{ratio:8.1f}")


def measure_memory(url: str, jobs: int) -> None:
    """Prints the resident memory of each kind of worker after each tenth of the jobs."""
    for kind in ("blocking", "asyncio"):
        for progress in work(kind, url, jobs, 10):
            print(f"{kind:10}{progress.jobs:10.0f} jobs{progress.memory_bytes / 2**20:8.1f} MiB", flush=True)


def main() -> None:
    """Checks the arguments and the packages before it starts a server."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("server", help="the program quorate-server, built with --release")
    about = "instead, print a worker's memory during this number of jobs (default: a million)"
    parser.add_argument("--memory", type=int, nargs="?", const=1_000_000, metavar="JOBS", help=about)
    options = parser.parse_args()
    is_comparison = options.memory is None
    if not is_comparison and options.memory < 10:
        parser.error("--memory needs at least 10 jobs")
    for program in [options.server] + ["redis-server"] * is_comparison:
        if not shutil.which(program):
            parser.error(f"cannot find the program {program}")
    if is_comparison and not all(map(importlib.util.find_spec, ("celery", "redis"))):
        parser.error("the comparison needs further packages: pip install 'celery[redis]'")
    with contextlib.ExitStack() as stack:
        address = start_cluster(stack, options.server, 3).leader().address
        if is_comparison:
            asyncio.run(measure_calls(address))
            measure_jobs(f"quorate://{address}", start_redis(stack))
        else:
            measure_memory(f"quorate://{address}", options.memory)


if __name__ == "__main__":
    main()
