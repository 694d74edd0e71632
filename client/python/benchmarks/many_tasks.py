"""Measures apps with many tasks in many processes: `many_tasks.py SERVER`.

Each process runs a blocking app on the leader of three nodes. Its jobs only sleep.
"""

import argparse
import contextlib
import logging
import multiprocessing
import os
import random
import time
from collections.abc import Callable, Iterator, Sequence
from statistics import median
from typing import Any

import servers

import quorate
from nodes import poll

SLOTS = 8
FORK = multiprocessing.get_context("fork")
Task = quorate.Task[float, float]
# The number of finished jobs, the sum of their attempts, and the seconds in their handlers.
totals: Any = FORK.Array("d", 3)


def handle(job: quorate.TaskJob[float]) -> float:
    """Returns the time of its start."""
    started_at = time.monotonic()
    time.sleep(job.data)
    counts = 1, job.attempt, time.monotonic() - started_at
    with totals.get_lock():
        totals[:] = [total + count for total, count in zip(totals[:], counts, strict=True)]
    return started_at


@contextlib.contextmanager
def processes(count: int, work: Callable[[], None]) -> Iterator[list[Any]]:
    """Runs the function in so many processes."""
    children = [FORK.Process(target=work, daemon=True) for _ in range(count)]
    for child in children:
        child.start()
    try:
        yield children
    finally:
        # No child may die while it has the lock.
        with totals.get_lock():
            for child in children:
                child.kill()
            for child in children:
                child.join()


def app_of(q: quorate.Client, tasks: Sequence[Task]) -> Callable[[], None]:
    """Returns the function that runs an app."""
    app = quorate.App()
    for task in tasks:
        app.handler(task)(handle)
    return lambda: app.run(q, concurrency=SLOTS)


def until_total(q: quorate.Client, tasks: Sequence[Task], field: str, count: int) -> None:
    """Waits until a field of QINFO has this sum."""
    poll(field, lambda: sum((q.call("QINFO", it.topic) or {}).get(field, 0) for it in tasks) == count)


def start_delay(q: quorate.Client, task: Task) -> float:
    """Returns the seconds from a submit to the start of its handler."""
    sent_at = time.monotonic()
    return q.task(task).submit(0.0).result() - sent_at


def fill(q: quorate.Client, tasks: Sequence[Task], seconds: float) -> None:
    """Submits a job for each item."""
    for at in range(0, len(tasks), 1000):
        batch = quorate.Transaction()
        for task in tasks[at : at + 1000]:
            batch.submit(task, seconds)
        q.commit(batch)


def measure_idle(q: quorate.Client, tasks: list[Task], count: int) -> None:
    """Compares idle apps with the single worker of another task, in turn."""
    single = quorate.Task("single", float, float, keep=3600)
    worker = q.task(single).worker(concurrency=SLOTS)(handle)
    with processes(count, app_of(q, tasks)), processes(1, worker.run):
        until_total(q, tasks, "waiting", count * len(tasks))
        for task in tasks:
            start_delay(q, task)
        pairs = [(start_delay(q, random.choice(tasks)), start_delay(q, single)) for _ in range(500)]
    ours, its = (median(delays) * 1000 for delays in zip(*pairs, strict=True))
    print(f"an idle app starts a job in {ours:.2f} ms, a worker in {its:.2f} ms: ratio {ours / its:.2f}")


def measure_load(q: quorate.Client, tasks: list[Task], count: int, job_seconds: float) -> None:
    """Drains a backlog of about 30 s, which is spread over all tasks at random."""
    jobs = round(30 * count * SLOTS / job_seconds)
    fill(q, random.choices(tasks, k=jobs), job_seconds)
    totals[:] = 0, 0, 0
    marks = []
    with processes(count, app_of(q, tasks)) as children:
        for part in 0.3, 0.8, 1:
            while totals[0] < part * jobs:
                time.sleep(0.05)
            marks.append((*totals[:], time.monotonic()))
        threads = max(len(os.listdir(f"/proc/{child.pid}/task")) for child in children)
        until_total(q, tasks, "messages", 0)
    done, attempts, busy, seconds = (last - first for first, last in zip(*marks[:2], strict=True))
    print(f"under load: {done / seconds:.0f} jobs/s, {busy / seconds / count / SLOTS:.1%} of the slots busy")
    print(f"requeued: {1 - done / attempts:.1%} of deliveries; with the start, {1 - jobs / marks[2][1]:.1%}")
    print(f"threads in a process: {threads}")


def measure_beside_busy(q: quorate.Client, tasks: list[Task], count: int) -> None:
    """The jobs come while the busy processes still wait for them."""
    long = quorate.Task("long", float, float, keep=3600)
    with processes(count - 1, app_of(q, [*tasks, long])), processes(1, app_of(q, tasks)):
        until_total(q, tasks, "waiting", count * len(tasks))
        fill(q, [long] * (count - 1) * SLOTS, 3600.0)
        until_total(q, [long], "ready", 0)
        sent = [(time.monotonic(), q.task(task).submit(0.0)) for task in tasks[:20]]
        longest = max(job.result() - sent_at for sent_at, job in sent)
    print(f"one idle process beside {count - 1} busy ones starts a job within {longest:.2f} s")


def main() -> None:
    """Prints a line for each figure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", help="the program quorate-server")
    parser.add_argument("--tasks", type=int, default=200)
    parser.add_argument("--processes", type=int, default=20)
    parser.add_argument("--job-ms", type=float, default=100)
    options = parser.parse_args()
    logging.basicConfig()
    tasks = [quorate.Task(f"task{number}", float, float, keep=3600) for number in range(options.tasks)]
    with contextlib.ExitStack() as stack:
        cluster = servers.start_cluster(stack, options.server, 3, "--min-election-timeout=3s")
        q = stack.enter_context(quorate.connect(f"quorate://{cluster.leader().address}"))
        measure_idle(q, tasks, options.processes)
        measure_load(q, tasks, options.processes, options.job_ms / 1000)
        measure_beside_busy(q, tasks, options.processes)


if __name__ == "__main__":
    main()
