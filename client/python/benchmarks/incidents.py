"""Measures what a sick job or client, and watching for them, cost others: `incidents.py SERVER`."""

import argparse
import contextlib
import logging
import multiprocessing
import os
import socket
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

import servers
from many_tasks import Task, app_of, fill, processes, totals, until_total

import quorate
from nodes import Cluster, Node, fields, poll

SECONDS = 15.0
JOB_SECONDS = 0.05
PROCESSES, SLOTS = 4, 8
SICK_JOBS_PER_SECOND = 20
PAGE_POLL_SECONDS = 2.0


@contextlib.contextmanager
def started(server: str, *flags: str) -> Iterator[tuple[Cluster, quorate.Client]]:
    """Yields three nodes, and a client of their leader."""
    with contextlib.ExitStack() as stack:
        cluster = servers.start_cluster(stack, server, 3, "--min-election-timeout=3s", *flags)
        yield cluster, stack.enter_context(quorate.connect(f"quorate://{cluster.leader().address}"))


def healthy_rate(server: str, incident: str, has_cause: bool) -> float:
    """Returns the jobs per second of a healthy task, whose backlog keeps all slots busy."""
    healthy, sick = (quorate.Task(name, float, float, keep=3600) for name in ("healthy", "sick"))
    app = quorate.App(lock_wait=2)

    @app.handler(healthy)
    def count(job: quorate.TaskJob[float]) -> float:
        time.sleep(job.data)
        with totals.get_lock():
            totals[0] += 1
        return 0.0

    @app.handler(sick)
    def misbehave(job: quorate.TaskJob[float]) -> float:
        if incident == "lock":
            job.lock("stock")
            time.sleep(3600 if has_cause else 0)
        if incident == "failures" and has_cause and job.data % 2:
            raise ValueError("a planned failure")
        return 0.0

    with started(server, "--max-memory=256m") as (cluster, q), contextlib.ExitStack() as stack:
        fill(q, [healthy] * round(2 * SECONDS * PROCESSES * SLOTS / JOB_SECONDS), JOB_SECONDS)
        stack.enter_context(processes(PROCESSES, lambda: app.run(q, concurrency=SLOTS)))
        for _ in range(60 if incident == "subscribers" and has_cause else 0):
            stalled = stack.enter_context(socket.create_connection(("127.0.0.1", cluster.leader().port)))
            stalled.sendall(b"SUBSCRIBE news\r\n")
        totals[0] = 0
        poll("the first jobs", lambda: totals[0] > 500)
        first, started_at = totals[0], time.monotonic()
        for number in range(round(SECONDS * SICK_JOBS_PER_SECOND)):
            time.sleep(max(0, started_at + number / SICK_JOBS_PER_SECOND - time.monotonic()))
            if incident == "subscribers":
                q.call("PUBLISH", "news", "m" * 100_000)
            else:
                q.task(sick).submit(float(number))
        return float(totals[0] - first) / (time.monotonic() - started_at)


def measure_bystanders(server: str) -> None:
    """Compares each incident with the same load without its cause."""
    for incident in "lock", "failures", "subscribers":
        usual, during = (healthy_rate(server, incident, has_cause) for has_cause in (False, True))
        print(f"{incident}: {during:.0f} healthy jobs/s instead of {usual:.0f}, {during / usual:.0%}")


def longest_write_ms(node: Node, is_done: Callable[[], bool]) -> float:
    """Writes a hundred times a second."""
    longest = 0.0
    with quorate.connect(f"quorate://{node.address}") as writer:
        writer.set("probe", 0)
        while not is_done():
            sent_at = time.monotonic()
            writer.set("probe", 0)
            longest = max(longest, time.monotonic() - sent_at)
            time.sleep(0.01)
    return 1000 * longest


def page_share_of_core(node: Node) -> float:
    """Compares periods with and without a poll of the page, in turn."""

    def cpu_seconds() -> float:
        threads = Path(f"/proc/{node.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9

    def period(is_polled: bool) -> float:
        first, started_at = cpu_seconds(), time.monotonic()
        if is_polled:
            urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/page/data").read()
        time.sleep(max(0, started_at + PAGE_POLL_SECONDS - time.monotonic()))
        return cpu_seconds() - first

    return median(period(True) - period(False) for _ in range(9)) / PAGE_POLL_SECONDS


def measure_workers(server: str) -> None:
    """Opens the page beside 100 idle workers of 200 tasks, then replaces a quarter at a time."""
    tasks: list[Task] = [quorate.Task(f"task{number}", float, float, keep=3600) for number in range(200)]
    with started(server) as (cluster, q), contextlib.ExitStack() as stack:
        leader, run = cluster.leader(), app_of(q, tasks)

        def run_last() -> None:
            os.nice(19)  # On other machines, workers take no processor from the nodes.
            run()

        old = stack.enter_context(processes(100, run_last))
        until_total(q, tasks, "waiting", 100 * len(tasks))
        print(f"an open page costs the leader {page_share_of_core(leader):.1%} of a core")

        is_done = multiprocessing.get_context("fork").Event()

        def report() -> None:
            print(f"the longest write in a rollout takes {longest_write_ms(leader, is_done.is_set):.0f} ms")

        (writer,) = stack.enter_context(processes(1, report))
        for at in range(0, 100, 25):
            stack.enter_context(processes(25, run_last))
            for worker in old[at : at + 25]:
                worker.terminate()
            for worker in old[at : at + 25]:
                worker.join()
            until_total(q, tasks, "waiting", 100 * len(tasks))
        is_done.set()
        writer.join()


def measure_dead_letters(server: str) -> None:
    """Lets a million dead letters expire at once."""
    with started(server) as (cluster, q):
        q.call("QSET", "old", "ONEXPIRY", "DEAD")
        with socket.create_connection(("127.0.0.1", cluster.leader().port)) as raw, raw.makefile() as replies:
            for _ in range(1000):
                raw.sendall(b"PUB old body TTL 1ms\r\n" * 1000)
                assert all(replies.readline().strip().isdigit() for _ in range(1000))

        def dead() -> int:
            return int(fields(cluster.call("QINFO", "old.dlq") or []).get("messages", 0))

        poll("a million dead letters", lambda: dead() == 1_000_000)
        until = time.monotonic() + 5
        usual_ms = longest_write_ms(cluster.leader(), lambda: time.monotonic() > until)
        q.call("QSET", "old.dlq", "DEADTTL", 1000)
        started_at = time.monotonic()
        longest_ms = longest_write_ms(cluster.leader(), lambda: dead() == 0)
        print(f"a million dead letters expire in {time.monotonic() - started_at:.1f} s")
        print(f"the longest write meanwhile takes {longest_ms:.0f} ms, and before {usual_ms:.0f} ms")


def main() -> None:
    """Prints a line for each figure."""
    parts = {"bystanders": measure_bystanders, "workers": measure_workers, "dead": measure_dead_letters}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", help="the program quorate-server")
    parser.add_argument("--only", choices=parts)
    options = parser.parse_args()
    logging.disable()
    for name, measure in parts.items():
        if options.only in (None, name):
            measure(options.server)


if __name__ == "__main__":
    main()
