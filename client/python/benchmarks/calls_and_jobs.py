"""Measures this client beside redis-py, and its apps beside Celery's worker, in turn.

    pip install 'celery[redis]'
    python3 benchmarks/calls_and_jobs.py ../../target/release/quorate-server

Calls: one client sends one call at a time to the leader of three nodes, which redis-py uses too.
Jobs: each is empty, and has a name and a result that stay for a week; in Quorate also a history.
One blocking sender submits them, and one worker process drains them, both one at a time. Then the
sender waits for the result of one job at a time. Celery's queue and results are in a redis-server
with `appendfsync always`. All figures are medians, and CPU is that of the client or the worker.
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

from empty_jobs import celery_app, task_of
from servers import running, start_cluster, start_redis

import quorate

SECONDS_FOR_EACH_CALL = 5
CALLS_IN_A_TURN = 50
SECONDS_FOR_JOBS = 40
ROUNDS_MAX = 5
SINGLE_SUBMITS = 500
JOBS = {"celery": SINGLE_SUBMITS, "blocking": 5000, "asyncio": 5000}
ROUND_TRIPS = 100
RESULT_TIMEOUT_SECONDS = 60
BATCH = 1000
VALUE = bytes(100)

Call = Callable[[], Awaitable[object]]
# Submits a job with this body, and returns the function that waits for its result.
Submit = Callable[[int], Callable[..., object]]


class Progress(NamedTuple):
    """A line of a worker."""

    jobs: float
    seconds: float
    cpu_seconds: float
    memory_bytes: float


class Figures(NamedTuple):
    """One round of one kind of worker."""

    submits_per_second: float
    jobs_per_second: float
    job_cpu_micros: float
    result_ms: float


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


@contextlib.contextmanager
def sender(kind: str, url: str, queue: str) -> Iterator[Submit]:
    """Gives each job a random name, as Celery does by default."""
    if kind == "celery":
        with celery_app(url) as app:
            yield lambda body: app.send_task("count", [body], queue=queue).get
    else:
        with quorate.connect(url) as q:
            task = q.task(task_of(queue))
            yield lambda body: task.submit(body, name=str(uuid.uuid4())).result


def fill(url: str, queue: str, jobs: int) -> None:
    """Submits jobs to Quorate in batches."""
    task = task_of(queue)
    with quorate.connect(url) as q:
        for done in range(0, jobs, BATCH):
            batch = quorate.Transaction()
            for body in range(done, min(done + BATCH, jobs)):
                batch.submit(task, body, name=str(uuid.uuid4()))
            q.commit(batch)


@contextlib.contextmanager
def worker(kind: str, url: str, queue: str, step: int) -> Iterator[Callable[[], Progress]]:
    """Runs a worker, and yields the function that waits for its next line."""
    command = [sys.executable, "empty_jobs.py", kind, url, queue, str(step)]
    with running(command, subprocess.PIPE, PYTHONWARNINGS="ignore") as process:

        def next_progress() -> Progress:
            line = process.stdout and process.stdout.readline()
            if not line:
                sys.exit(f"the {kind} worker has ended")
            return Progress(*map(float, line.split()))

        yield next_progress


def seconds_to_result(submit: Submit, body: int) -> float:
    """Submits a job, and checks its result."""
    started_at = time.monotonic()
    if (result := submit(body)(timeout=RESULT_TIMEOUT_SECONDS)) != body:
        sys.exit(f"expected the result {body}, got {result!r}")
    return time.monotonic() - started_at


def measure_round(kind: str, url: str) -> Figures:
    """The first job is not timed, because it opens the connections."""
    queue = uuid.uuid4().hex
    jobs = JOBS[kind]
    if kind != "celery":
        fill(url, queue, jobs - SINGLE_SUBMITS)
    with sender(kind, url, queue) as submit:
        last_result = submit(0)
        started_at = time.monotonic()
        for body in range(SINGLE_SUBMITS):
            last_result = submit(body)
        submit_rate = SINGLE_SUBMITS / (time.monotonic() - started_at)
        with worker(kind, url, queue, jobs) as next_progress:
            first = next_progress()
            last = next_progress()
            # When the last handler has run, the results of many jobs may still be pending.
            last_result(timeout=RESULT_TIMEOUT_SECONDS)
            drain_rate = jobs / (time.monotonic() - first.seconds)
            seconds = median(seconds_to_result(submit, body) for body in range(ROUND_TRIPS))
    cpu_seconds = (last.cpu_seconds - first.cpu_seconds) / jobs
    return Figures(submit_rate, drain_rate, cpu_seconds * 1e6, seconds * 1000)


def measure_jobs(url: str, redis_url: str) -> None:
    """Runs as many rounds as fit into the time, and prints a row for each figure."""
    figures: dict[str, list[Figures]] = {kind: [] for kind in JOBS}
    begun_at = time.monotonic()
    for rounds in range(1, ROUNDS_MAX + 1):
        for kind in JOBS:
            figures[kind].append(measure_round(kind, redis_url if kind == "celery" else url))
        if (time.monotonic() - begun_at) * (rounds + 1) / rounds > SECONDS_FOR_JOBS:
            break
    print(f"\nJobs, in {rounds} rounds. A ratio is the app's figure divided by Celery's")
    print(f"{'':26}{'Celery':>10}{'App':>10}{'ratio':>8}{'AsyncApp':>10}{'ratio':>8}")
    titles = "submit, jobs/s", "drain, jobs/s", "drain, CPU in microseconds", "submit to result, ms"
    for index, title in enumerate(titles):
        theirs, *ours = (median(one[index] for one in figures[kind]) for kind in JOBS)
        cells = "".join(f"{value:10.1f}{value / theirs:8.2f}" for value in ours)
        print(f"{title:26}{theirs:10.1f}{cells}")


def measure_memory(url: str, jobs: int) -> None:
    """Prints the resident memory of each kind of app after each tenth of the jobs."""
    for kind in ("blocking", "asyncio"):
        queue = uuid.uuid4().hex
        fill(url, queue, jobs + 1)
        with worker(kind, url, queue, jobs // 10) as next_progress:
            for _ in range(11):
                now = next_progress()
                print(f"{kind:10}{now.jobs:10.0f} jobs{now.memory_bytes / 2**20:8.1f} MiB", flush=True)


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
