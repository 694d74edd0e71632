"""Measures Celery on Quorate beside Celery on redis with `appendfsync always`, in turn.

    pip install 'celery[redis]'
    python3 benchmarks/celery_transport.py ../../target/release/quorate-server

It starts its own nodes and redis-server, and for each a prefork worker with two processes and
Celery's default settings. The tasks are empty. It prints the medians of its rounds.
"""

import argparse
import contextlib
import os
import shutil
import statistics
import sys
import time
from pathlib import Path
from typing import Any

from celery import Celery
from servers import running, start_cluster, start_redis

# isort: split
import quorate.celery  # noqa: F401
from nodes import PATIENCE

TASKS = 500
ROUND_TRIPS = 100
ROUNDS_MAX = 9
SECONDS_MAX = 55
WORKER = "benchmark@localhost"


def now() -> float:
    """The task. Its result tells when it ran."""
    return time.time()


def create_app(url: str) -> Any:
    """Returns an application with the default settings."""
    app = Celery("benchmark", broker=url, backend=url, set_as_current=False)
    app.task(name="now", shared=False)(now)
    return app


if "BENCHMARK_URL" in os.environ:
    app = create_app(os.environ["BENCHMARK_URL"])


def start_quorate(stack: contextlib.ExitStack, server: str, size: int) -> str:
    """Returns the URL."""
    cluster = start_cluster(stack, server, size)
    return "quorate://" + ",".join(node.address for node in cluster.nodes)


def start_worker(stack: contextlib.ExitStack, url: str) -> Any:
    """Returns an application that sends tasks to the worker."""
    command = [sys.executable, "-m", "celery", f"--app={Path(__file__).stem}", "worker", "--concurrency=2"]
    command += [f"--hostname={WORKER}", "--without-mingle"]
    stack.enter_context(running(command, BENCHMARK_URL=url, PYTHONWARNINGS="ignore"))
    return create_app(url)


def backlog(app: Any, queue: str, *, ignore_result: bool) -> tuple[float, float]:
    """Fills a queue, and then lets the worker empty it. Returns both rates."""
    task, begun = app.tasks["now"], time.monotonic()
    first = task.apply_async(queue=queue)
    for _ in range(TASKS - 2):
        task.apply_async(queue=queue, ignore_result=ignore_result)
    last = task.apply_async(queue=queue)
    sent = TASKS / (time.monotonic() - begun)
    app.control.add_consumer(queue, destination=[WORKER], reply=True, timeout=PATIENCE)
    done = (TASKS - 1) / (last.get(PATIENCE) - first.get(PATIENCE))
    app.control.cancel_consumer(queue, destination=[WORKER], reply=True, timeout=PATIENCE)
    return sent, done


def measure(app: Any, number: int) -> dict[str, float]:
    """Runs one round on one system."""
    figures = {}
    for kind, ignore_result in (("with results", False), ("without results", True)):
        rates = backlog(app, f"{number} {kind}", ignore_result=ignore_result)
        figures[f"sent/s, {kind}"], figures[f"done/s, {kind}"] = rates
    begun = time.monotonic()
    for _ in range(ROUND_TRIPS):
        app.tasks["now"].delay().get(PATIENCE)
    figures["delay().get()/s"] = ROUND_TRIPS / (time.monotonic() - begun)
    return figures


def report(rounds: list[dict[str, dict[str, float]]]) -> None:
    """Prints each rate, and its ratio to that of redis."""
    print(f"{f'medians of {len(rounds)} rounds':24}" + "".join(f"{name:>20}" for name in rounds[0]))
    for figure in rounds[0]["redis"]:
        medians = {name: statistics.median(one[name][figure] for one in rounds) for name in rounds[0]}
        cells = (f"{rate:.0f} ({rate / medians['redis']:.2f}x)" for rate in medians.values())
        print(f"{figure:24}" + "".join(f"{cell:>20}" for cell in cells))


def main() -> None:
    """Runs as many rounds as fit into the time."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("server", help="the program quorate-server, built with --release")
    server = parser.parse_args().server
    for program in (server, "redis-server"):
        if not shutil.which(program):
            parser.error(f"cannot find the program {program}")
    until = time.monotonic() + SECONDS_MAX
    with contextlib.ExitStack() as stack:
        urls = {"redis": start_redis(stack)}
        urls |= {"1 node": start_quorate(stack, server, 1), "3 nodes": start_quorate(stack, server, 3)}
        apps = {name: start_worker(stack, url) for name, url in urls.items()}
        for one in apps.values():
            one.tasks["now"].delay().get(PATIENCE)
        rounds: list[dict[str, dict[str, float]]] = []
        longest = 0.0
        while len(rounds) < ROUNDS_MAX and (not rounds or time.monotonic() + longest < until):
            begun = time.monotonic()
            rounds.append({name: measure(one, len(rounds)) for name, one in apps.items()})
            longest = max(longest, time.monotonic() - begun)
    report(rounds)


if __name__ == "__main__":
    main()
