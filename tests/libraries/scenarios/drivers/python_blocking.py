"""The driver of the blocking Python client. Each activity is a thread, and all share one client."""

import os
import sys
import threading
import time
from collections import defaultdict

import python_flows as flows
import python_tables as tables
from python_events import PAUSE, report, report_failure
from python_flows import Flow, run_blocking

import quorate

q = quorate.Client()


def count(stop: threading.Event, key: str) -> None:
    while not stop.wait(PAUSE):
        report("counted", key, q.increment(key))


def publish(stop: threading.Event, topic: str) -> None:
    number = 0
    while not stop.wait(PAUSE):
        number += 1
        q.publish(topic, number)
        report("published", topic, number)


def work(stop: threading.Event, topic: str) -> None:
    @q.worker(topic, concurrency=4, lease=3)
    def worker(job: quorate.Job) -> None:
        job.transaction.increment(f"{topic}:done:{int(job.body)}")
        report("worked", topic, int(job.body))

    run_until(stop, worker)


def run_until(stop: threading.Event, worker: quorate.Worker) -> None:
    def stop_worker() -> None:
        stop.wait()
        worker.stop()

    threading.Thread(target=stop_worker, daemon=True).start()
    worker.run()


def contend(stop: threading.Event, name: str) -> None:
    while not stop.wait(PAUSE):
        try:
            with q.lock(name, ttl=3) as lock:
                value = int(q.get(f"{name}:value") or 0) + 1
                q.set(f"{name}:value", value, fence=lock)
                report("wrote", name, value, lock.token)
        except quorate.FencedError, quorate.LockLostError:
            pass


def hold(stop: threading.Event, name: str, ttl_ms: str) -> None:
    try:
        with q.lock(name, ttl=int(ttl_ms) / 1000) as lock:
            report("held", name, lock.token)
            lock.wait_lost()
            report("lost", name)
            stop.wait()
    except quorate.LockLostError:
        pass


def follow(stop: threading.Event, key: str) -> None:
    for state in q.follow(key):
        report("saw", key, int(state.value or 0))


def put(stop: threading.Event, topic: str, body: str) -> None:
    q.publish(topic, body)
    report("published", topic, body)


def visit(stop: threading.Event, name: str) -> None:
    with q.lock(name) as lock:
        pass
    report("visited", name, lock.token)


def campaign(stop: threading.Event, name: str, address: str, ttl_ms: str) -> None:
    with q.campaign(name, address, ttl=int(ttl_ms) / 1000) as lock:
        report("leads", name, lock.token)
        stop.wait()


def join(stop: threading.Event, name: str, address: str, ttl_ms: str) -> None:
    with q.join(name, address, ttl=int(ttl_ms) / 1000):
        report("joined", name)
        stop.wait()


def handle(stop: threading.Event, topic: str, handlers: str, lease_ms: str, limit_ms: str) -> None:
    lease = int(lease_ms) / 1000

    @q.worker(topic, concurrency=int(handlers), lease=lease, time_limit=int(limit_ms) / 1000 or None)
    def worker(job: quorate.Job) -> None:
        body = job.body.decode()
        report("began", topic, body, job.attempt, job.failures, int(job.is_last_attempt))
        job.transaction.increment(f"{topic}:done:{body}")
        match body.partition("-")[0]:
            case "nap":
                time.sleep(0.3)
            case "crash":
                time.sleep(0.1)
                os._exit(9)
            case "block":
                time.sleep(2 * lease)
            case "hang":
                while not job.lost:
                    time.sleep(PAUSE)
            case "add":
                job.lock(f"{topic}:lock")
                job.transaction.set(f"{topic}:sum", int(q.get(f"{topic}:sum") or 0) + 1)
            case "forward":
                job.transaction.publish(f"{topic}:next", body)
            case "postpone" if job.attempt <= 7:
                raise quorate.Postpone(0.01) if job.attempt < 7 else RuntimeError("a planned failure")

    run_until(stop, worker)


def obey(stop: threading.Event, topic: str, lease_ms: str, limit_ms: str) -> None:
    @q.worker(topic, lease=int(lease_ms) / 1000, time_limit=int(limit_ms) / 1000 or None)
    def worker(job: quorate.Job) -> object:
        for step in tables.begin(job, topic):
            if step == "lock":
                job.lock(f"{topic}:lock")
                report("locked", topic)
            while (step == "hang" and not job.lost) or (step == "gate" and not q.exists(f"{topic}:gate")):
                time.sleep(PAUSE)
            result = tables.take_step(job, topic, step)
        return result

    run_until(stop, worker)


def flow(stop: threading.Event, topic: str) -> None:
    @q.worker(topic, json=True)
    def worker(job: quorate.Job) -> object:
        return run_blocking(Flow(job, run_blocking).play(job.data))

    run_until(stop, worker)


def keep(stop: threading.Event, topic: str) -> None:
    run_blocking(flows.keep(q, topic))


def order(stop: threading.Event, topic: str, name: str, script: str) -> None:
    run_blocking(flows.order(q, topic, name, script))


def steer(stop: threading.Event, topic: str, name: str, verb: str) -> None:
    run_blocking(flows.steer(q, topic, name, verb))


def ask(stop: threading.Event, topic: str, body: str) -> None:
    job = q.submit(topic, body)
    report("submitted", topic, job.id)
    try:
        job.result()
        report("answer", topic, "result")
    except quorate.JobError as error:
        tables.report_answer(topic, error)


def attempt(stop: threading.Event, name: str, *call: str) -> None:
    try:
        tables.make_call(q, name, *call)
        report("attempted", name, "accepted")
    except tables.REFUSALS:
        report("attempted", name, "refused")


def serve(stop: threading.Event, topic: str, version: str, every_ms: str) -> None:
    @q.worker(topic, concurrency=4, grace=0.5, json=True)
    def worker(job: quorate.Job) -> None:
        if tables.read_order(job, topic, version):
            while not job.lost:
                time.sleep(PAUSE)

    @q.worker(f"{topic}:clock")
    def clock(job: quorate.Job) -> None:
        tables.ring(job, f"{topic}:clock")

    clock.schedule("clock", every=int(every_ms) / 1000)
    with clock.running():
        run_until(stop, worker)


def perform(activity: str, stop: threading.Event, name: str, *arguments: str) -> None:
    try:
        globals()[activity](stop, name, *arguments)
    except quorate.ClosedError:
        pass
    except Exception as error:
        report_failure(name, error)


def main() -> None:
    stops: defaultdict[str, threading.Event] = defaultdict(threading.Event)
    threads: defaultdict[str, list[threading.Thread]] = defaultdict(list)
    with q:
        for line in sys.stdin:
            command, name, *arguments = line.split()
            if command == "stop":
                stops[name].set()
                for thread in threads[name]:
                    thread.join()
                report("stopped", name)
            else:
                thread = threading.Thread(target=perform, args=(command, stops[command], name, *arguments))
                threads[command].append(thread)
                thread.start()


if __name__ == "__main__":
    main()
