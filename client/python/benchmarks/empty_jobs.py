"""The worker processes of `calls_and_jobs.py`: `empty_jobs.py KIND URL QUEUE STEP`.

After the first job, and then after each STEP jobs, a worker prints a line: its jobs, the time, its
CPU time, and its memory in bytes.
"""

import asyncio
import importlib
import os
import sys
import time
from pathlib import Path
from typing import Any

import servers  # noqa: F401

import quorate

KEEP_SECONDS = 7 * 86_400


class Counter:
    """All that a job does."""

    def __init__(self, step: int) -> None:
        self._step = step
        self._jobs = 0

    def count(self, body: int) -> int:
        """Counts a job, and returns its body as the result."""
        if self._jobs % self._step == 0:
            memory = int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
            # Celery replaces `sys.stdout`.
            os.write(1, f"{self._jobs} {time.monotonic()} {time.process_time()} {memory}\n".encode())
        self._jobs += 1
        return body


def task_of(queue: str) -> quorate.Task[int, int]:
    """Its names, results and history stay for a week."""
    return quorate.Task(queue, int, int, keep=KEEP_SECONDS)


def celery_app(url: str) -> Any:
    """Returns an application that keeps results for a week, and otherwise has the defaults."""
    celery = importlib.import_module("celery")
    return celery.Celery("empty_jobs", broker=url, backend=url, result_expires=KEEP_SECONDS)


def work_with_threads(url: str, queue: str, counter: Counter) -> None:
    """Runs until the process is killed."""
    app = quorate.App()

    @app.handler(task_of(queue))
    def handle(job: quorate.TaskJob[int]) -> int:
        return counter.count(job.data)

    app.run(quorate.connect(url))


async def work_with_asyncio(url: str, queue: str, counter: Counter) -> None:
    """Runs until the process is killed."""
    app = quorate.AsyncApp()

    @app.handler(task_of(queue))
    async def handle(job: quorate.AsyncTaskJob[int]) -> int:
        return counter.count(job.data)

    await app.run(quorate.AsyncClient(url))


def main(kind: str, url: str, queue: str, step: str) -> None:
    """Each worker handles one job at a time."""
    counter = Counter(int(step))
    if kind == "blocking":
        work_with_threads(url, queue, counter)
    elif kind == "asyncio":
        asyncio.run(work_with_asyncio(url, queue, counter))
    else:
        app = celery_app(url)

        def count(body: int) -> int:
            return counter.count(body)

        app.task(name="count")(count)
        # Of Celery's pools, this one has a single process and the least work for each task.
        options = ["--pool=solo", "--without-mingle", "--without-gossip", "--without-heartbeat"]
        app.worker_main(["--quiet", "worker", f"--queues={queue}", *options])


if __name__ == "__main__":
    main(*sys.argv[1:])
