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


class Counter:
    """All that a job does."""

    def __init__(self, step: int) -> None:
        self._step = step
        self._jobs = 0

    def count(self, job: object = None) -> None:
        """Counts a job."""
        if self._jobs % self._step == 0:
            memory = int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
            # Celery replaces `sys.stdout`.
            os.write(1, f"{self._jobs} {time.monotonic()} {time.process_time()} {memory}\n".encode())
        self._jobs += 1


def celery_app(url: str) -> Any:
    """Returns an application that stores no results, and otherwise has the default settings."""
    return importlib.import_module("celery").Celery("empty_jobs", broker=url, task_ignore_result=True)


async def work_with_asyncio(url: str, queue: str, counter: Counter) -> None:
    """Runs until the process is killed."""

    async def handle(job: quorate.Job) -> None:
        counter.count()

    await quorate.AsyncClient(url).worker(queue)(handle).run()


def main(kind: str, url: str, queue: str, step: str) -> None:
    """Each worker handles one job at a time."""
    counter = Counter(int(step))
    if kind == "blocking":
        quorate.connect(url).worker(queue)(counter.count).run()
    elif kind == "asyncio":
        asyncio.run(work_with_asyncio(url, queue, counter))
    else:
        app = celery_app(url)

        def count() -> None:
            counter.count()

        app.task(name="count")(count)
        # Of Celery's pools, this one has a single process and the least work for each task.
        options = ["--pool=solo", "--without-mingle", "--without-gossip", "--without-heartbeat"]
        app.worker_main(["--quiet", "worker", f"--queues={queue}", *options])


if __name__ == "__main__":
    main(*sys.argv[1:])
