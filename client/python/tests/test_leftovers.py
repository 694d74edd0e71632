"""What a finished job, or a child of its handler, leaves behind."""

import asyncio
import concurrent.futures
import contextlib
import gc
import logging
import os
import signal
import socket
import traceback
import weakref
from unittest import mock

import quorate
from nodes import PATIENCE, free_port, poll

from .support import next_line
from .test_tasks import TaskTest


class Data:
    """Stands for a large value. Unlike bytes, it can have a weak reference."""


def fail(data):
    raise ValueError("a planned failure")


def fail_with_cause(job, data):
    try:
        fail(data)
    except ValueError as error:
        raise quorate.Retry(3600) from error


def fail_in_pool(job, data):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        future = pool.submit(fail, data)
        future.result()


def fail_with_data_in_error(job, data):
    job.step("load", lambda: 1)
    raise KeyError(data)


def undo_step(job, data):
    def refuse():
        raise quorate.Reject(f"{job.id} and {data}")

    with contextlib.suppress(quorate.StepFailedError):
        job.step("try", refuse)
    job.step("undo", lambda: None)


async def fail_in_task(job, data):
    async def work():
        fail(data)

    task = asyncio.create_task(work())
    await task


BLOCKING = {
    "failure": lambda job, data: fail(data),
    "cause": fail_with_cause,
    "pool": fail_in_pool,
    "attribute": fail_with_data_in_error,
    "closure": lambda job, data: job.step("use", lambda: fail((job, data))),
    "undo": undo_step,
    "sleep": lambda job, data: job.sleep("nap", 3600),
    "lock": lambda job, data: fail(job.lock(job.topic)),
    "late": lambda job, data: poll("the time limit", lambda: job.lost) and fail(data),
}
ASYNCIO = {
    "failure": lambda job, data: fail(data),
    "task": fail_in_task,
    "closure": lambda job, data: job.step("use", lambda: fail((job, data))),
    "sleep": lambda job, data: job.sleep("nap", 3600),
    "late": lambda job, data: asyncio.sleep(3600),
}


class MemoryTest(TaskTest):
    def setUp(self):
        super().setUp()
        self.q.configure_topic(self.name, backoff=[3600])
        self.references = {}
        gc.disable()
        self.addCleanup(gc.enable)
        # The handler of a test runner keeps each record, and so its traceback.
        patch = mock.patch.object(logging.getLogger("quorate"), "disabled", True)
        patch.start()
        self.addCleanup(patch.stop)

    def new_data(self, job):
        data = Data()
        self.references[job.data] = weakref.ref(data)
        return data

    def until_freed(self, cases):
        for case in cases:
            with self.subTest(case):
                self.jobs.submit(case)
                reference = poll("the start", lambda case=case: self.references.get(case))
                poll("the data is freed", lambda reference=reference: reference() is None, 10)

    def test_a_blocking_job_frees_its_variables_without_the_garbage_collector(self):
        app = quorate.App(time_limit=2)
        app.handler(self.task)(lambda job: BLOCKING[job.data](job, self.new_data(job)))
        self.q.add_hook(quorate.Hook())
        with app.running(self.q):
            self.until_freed(BLOCKING)

    def test_an_async_job_frees_its_variables_without_the_garbage_collector(self):
        app = quorate.AsyncApp(time_limit=2)

        @app.handler(self.task)
        async def handler(job):
            data = self.new_data(job)
            await ASYNCIO[job.data](job, data)

        async def main():
            async with quorate.AsyncClient(self.url) as q, app.running(q):
                await asyncio.to_thread(self.until_freed, ASYNCIO)

        asyncio.run(main())

    def test_a_listener_sees_the_variables_and_a_kept_error_has_its_lines(self):
        seen = []

        def listen(error):
            *_, (frame, _) = traceback.walk_tb(error.__cause__.__traceback__)
            lines = traceback.format_tb(error.__cause__.__traceback__)
            seen.append((error, list(frame.f_locals), [line.splitlines()[:2] for line in lines]))

        @self.jobs.worker()
        def worker(job):
            job.on_outcome(listen)
            fail_with_cause(job, self.new_data(job))

        with worker.running():
            self.until_freed(["kept"])
        ((error, names, lines),) = seen
        later = [line.splitlines()[:2] for line in traceback.format_tb(error.__cause__.__traceback__)]
        self.assertEqual((names, later), (["data"], lines))

    def test_a_test_keeps_the_variables_for_a_debugger(self):
        self.jobs.submit("")
        try:
            self.jobs.worker()(lambda job: fail(7)).run_until_empty()
        except ValueError as error:
            *_, (frame, _) = traceback.walk_tb(error.__traceback__)
        self.assertEqual(frame.f_locals, {"data": 7})

    def test_a_task_that_has_passed_its_error_to_a_job_goes_on(self):
        async def serve(requests):
            while reply := await requests.get():
                try:
                    fail(None)
                except ValueError as error:
                    reply.set_exception(error)

        async def main():
            requests, outcomes, app = asyncio.Queue(), asyncio.Queue(), quorate.AsyncApp()
            server = asyncio.create_task(serve(requests))

            @app.handler(self.task)
            async def handler(job):
                job.on_outcome(outcomes.put_nowait)
                requests.put_nowait(reply := asyncio.Future())
                await reply

            async with quorate.AsyncClient(self.url) as q, app.running(q):
                for _ in range(2):
                    await q.task(self.task).submit("")
                    self.assertIsInstance(await asyncio.wait_for(outcomes.get(), PATIENCE), ValueError)
            self.assertFalse(server.done())

        asyncio.run(main())


class ChildTest(TaskTest):
    def test_the_pool_of_a_killed_worker_keeps_neither_its_port_nor_its_job(self):
        port = free_port()
        self.jobs.submit("")
        program = self.start_program(f"""
import concurrent.futures, multiprocessing
app = quorate.App(lease=3600)
@app.handler(quorate.Task(name, str, None, keep=3600))
def handler(job):
    pool = concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
    print(pool.submit(os.getpid).result())
    time.sleep(3600)
app.run(q, health_address="127.0.0.1:{port}")
""")
        self.addCleanup(os.kill, int(next_line(program)), signal.SIGKILL)
        program.kill()
        program.wait(PATIENCE)
        socket.create_server(("127.0.0.1", port)).close()
        poll("the job returns", lambda: self.q.call("QINFO", self.name)["unacknowledged"] == 0)
