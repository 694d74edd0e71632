"""Runs generated handlers with the blocking API of Python."""

import concurrent.futures
import functools
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import quorate
from python_common import (
    STALL,
    in_thread,
    is_next,
    load,
    note_delivery,
    note_end_of_stall,
    note_finding,
    report,
    workers_of,
)

Work = Callable[[], object]


def all_of(*branches: Work) -> list[object]:
    return [future.result() for future in list(map(in_thread, branches))]


def first_of(*branches: Work) -> object:
    return next(concurrent.futures.as_completed(map(in_thread, branches))).result()


def group_of(*branches: Work) -> list[object]:
    futures = list(map(in_thread, branches))
    concurrent.futures.wait(futures)
    return [future.result() for future in futures]


def stall(job: quorate.Job) -> None:
    report("stalls", job)
    time.sleep(STALL)
    note_end_of_stall(job)
    report("stalled", job)


def hang(job: quorate.Job) -> None:
    ended = threading.Event()
    job.on_outcome(lambda _: ended.set())
    if not (job.lost or ended.is_set()):
        report("hangs", job)
    while not (job.lost or ended.wait(0.05)):
        pass
    raise OSError("the job is over")


def handle(handler: Callable[[quorate.Job], object], job: quorate.Job) -> str:
    if is_next(job):
        job.lock(job.topic)
    else:
        note_delivery(job)
        handler(job)
    return "done"


def tick_or_steer(q: quorate.Client, job: quorate.Job) -> None:
    if not job.body:
        report("tick")
        return
    verb, topic = job.body.decode().split()
    if not (handle := q.find_job(topic, "program")):
        return
    note_finding(handle, handle.state(), handle.history())
    if verb != "look":
        if (again := q.submit(topic, "program", name="program")).duplicate:
            report("duplicate", text=str(again.id), topic=topic)
        (handle.retry if verb == "retry" else handle.cancel)(children=True)


def main() -> None:
    helpers: list[Callable[..., Any]] = [in_thread, all_of, first_of, group_of, stall, hang]
    plans = load({"time": time} | {helper.__name__: helper for helper in helpers})
    with quorate.connect(strict=True) as q:
        plans = [(functools.partial(handle, handler), topic, options) for handler, topic, options in plans]
        workers = workers_of(q, plans)
        runs = [in_thread(worker.run) for worker in workers]
        q.worker(sys.argv[2])(functools.partial(tick_or_steer, q)).run()
        for worker, run in zip(workers, runs, strict=True):
            worker.stop()  # SIGTERM has missed a thread that had not begun.
            run.result()


if __name__ == "__main__":
    main()
