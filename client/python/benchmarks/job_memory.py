"""The peak memory of a worker after 300 jobs with 10 MiB of local data each.

It prints a row for each API and each way in which a job ends. It needs Linux.
"""

import argparse
import asyncio
import contextlib
import json
import logging
import re
import sys
from pathlib import Path

import servers

import quorate
from nodes import poll

JOBS = 300
DATA_BYTES = 10 << 20
ENDINGS = "succeed", "fail", "fail in a step", "sleep"


def task_of(topic: str) -> quorate.Task[str, None]:
    """The body is one of `ENDINGS`."""
    return quorate.Task(topic, str, None, keep=3600)


def fail(data: bytes) -> None:
    """Stands for a call of another system."""
    raise ConnectionError(f"cannot upload {len(data)} bytes")


def handle(job: quorate.TaskJob[str]) -> None:
    """Zeros would take no memory."""
    data = b"x" * DATA_BYTES
    if job.data == "fail":
        fail(data)
    elif job.data == "fail in a step":
        job.step("upload", lambda: fail(data))
    elif job.data == "sleep":
        job.sleep("pause", 3600)


async def handle_async(job: quorate.AsyncTaskJob[str]) -> None:
    """Like `handle`."""
    data = b"x" * DATA_BYTES
    if job.data == "fail":
        fail(data)
    elif job.data == "fail in a step":
        await job.step("upload", lambda: fail(data))
    elif job.data == "sleep":
        await job.sleep("pause", 3600)


def work(api: str, url: str, topic: str) -> None:
    """Runs one job at a time, until the process is killed."""
    logging.basicConfig(filename="/dev/null")
    if api == "blocking":
        app = quorate.App()
        app.handler(task_of(topic))(handle)
        app.run(quorate.Client(url))
    else:
        async_app = quorate.AsyncApp()
        async_app.handler(task_of(topic))(handle_async)
        asyncio.run(async_app.run(quorate.AsyncClient(url)))


def peak_mib(url: str, api: str, ending: str) -> int:
    """Each measurement has a new topic and a new process."""
    topic = f"{api} {ending}"
    with quorate.connect(url) as q:
        q.configure_topic(topic, backoff=[3600])
        q.publish_many(topic, [json.dumps(ending)] * JOBS)

        def has_run_all() -> bool:
            info = q.call("QINFO", topic)
            return bool(info["ready"] == info["unacknowledged"] == 0)

        with servers.running([sys.executable, Path(__file__).name, "--work", api, url, topic]) as worker:
            poll("all jobs have run", has_run_all)
            status = Path(f"/proc/{worker.pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) >> 10


def main(server: str) -> None:
    """Starts one node."""
    with contextlib.ExitStack() as stack:
        url = f"quorate://{servers.start_cluster(stack, server, 1).nodes[0].address}"
        for api in "blocking", "asyncio":
            for ending in ENDINGS:
                print(f"{api:9} {ending:15} {peak_mib(url, api, ending):5} MiB", flush=True)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--work"]:
        work(*sys.argv[2:])
    else:
        parser = argparse.ArgumentParser(description=__doc__)
        parser.add_argument("server", help="the path of quorate-server")
        main(parser.parse_args().server)
