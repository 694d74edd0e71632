"""Nested locks report a deadlock without an option, and only a real one."""

import asyncio
import contextlib
import contextvars
import threading
import unittest
from collections.abc import Awaitable, Callable

import quorate
from nodes import PATIENCE, Cluster

from .support import NodeTest, in_thread, server


class ThreadsTest(NodeTest):
    def test_one_of_two_threads_with_opposite_orders_gets_a_deadlock(self) -> None:
        both_hold = threading.Barrier(2)

        def transfer(first: str, second: str) -> str:
            try:
                with self.q.lock(self.name + first):
                    both_hold.wait(PATIENCE)
                    with self.q.with_timeout(5).lock(self.name + second, wait=3600):
                        return "done"
            except quorate.DeadlockError:
                return "deadlock"

        calls = [in_thread(lambda order=order: transfer(*order)) for order in ("ab", "ba")]
        self.assertEqual(sorted(call.result(PATIENCE) for call in calls), ["deadlock", "done"])

    def test_a_block_that_waits_for_its_own_lock_gets_a_deadlock_also_through_another_client(self) -> None:
        with self.q.lock(self.name) as outer:
            for q in self.q, self.connect(self.url):
                self.assertRaises(quorate.DeadlockError, q.lock(self.name).acquire)
            self.assertFalse(outer.lost)

    def test_a_reader_that_reads_again_behind_a_writer_gets_a_deadlock(self) -> None:
        with self.q.lock(self.name, shared=True):
            writing = in_thread(self.q.lock(self.name, wait=PATIENCE).acquire)
            self.wait_for_lock(holding=1, waiting=1)
            self.assertRaises(quorate.DeadlockError, self.q.lock(self.name, shared=True).acquire)
        self.assertTrue(writing.result(PATIENCE))

    def test_any_number_of_locks_can_be_nested(self) -> None:
        with contextlib.ExitStack() as stack:
            for number in range(20):
                stack.enter_context(self.q.lock(f"{self.name}:{number}"))
            self.assertRaises(quorate.DeadlockError, self.q.lock(f"{self.name}:4").acquire)

    def test_a_lock_that_another_thread_will_release_is_no_outer_lock(self) -> None:
        handed_over = self.q.lock(self.name)
        handed_over.acquire()
        in_thread(lambda: (self.wait_for_lock(holding=1, waiting=1), handed_over.release()))
        with self.q.lock(self.name, wait=PATIENCE):
            pass

    def test_a_thread_of_a_pool_may_serve_another_request_during_a_block(self) -> None:
        """FastAPI enters and leaves a dependency in this way."""
        first = self.q.lock(self.name)
        contextvars.copy_context().run(first.__enter__)
        self.assertFalse(contextvars.copy_context().run(self.q.lock(self.name, wait=0.05).acquire))
        first.__exit__(None, None, None)

    def test_a_lock_of_another_cluster_is_no_outer_lock(self) -> None:
        clients = []
        for _ in range(2):
            cluster = Cluster(server(), size=1)
            self.addCleanup(cluster.close)
            clients.append(self.connect(f"quorate://{cluster.nodes[0].address}"))
        stranger = clients[1].lock(self.name)
        stranger.acquire()
        with clients[0].lock(self.name) as outer:
            self.assertEqual(outer.token, stranger.token)
            self.assertFalse(clients[1].lock(self.name, wait=0.05).acquire())


class TasksTest(NodeTest, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.aq = quorate.AsyncClient(self.url)
        self.addAsyncCleanup(self.aq.close)

    async def test_one_of_two_tasks_with_opposite_orders_gets_a_deadlock(self) -> None:
        both_hold = asyncio.Barrier(2)

        async def transfer(first: str, second: str) -> str:
            async with self.aq.lock(self.name + first):
                await both_hold.wait()
                async with self.aq.lock(self.name + second):
                    return "done"

        results = await asyncio.gather(transfer(*"ab"), transfer(*"ba"), return_exceptions=True)
        self.assertEqual({type(result) for result in results}, {str, quorate.DeadlockError})

    async def test_parallel_tasks_under_one_lock_exclude_each_other(self) -> None:
        async def add() -> None:
            async with self.aq.lock(self.name + ":inner"):
                await self.aq.set(self.name, int(await self.aq.get(self.name) or 0) + 1)

        async with self.aq.lock(self.name):
            await asyncio.gather(*(add() for _ in range(10)))
        self.assertEqual(self.q.get(self.name), b"10")

    async def test_a_task_or_thread_may_outlive_the_block_that_has_started_it(self) -> None:
        async with self.aq.lock(self.name):
            task = asyncio.create_task(self.aq.lock(self.name, shared=True).acquire())
            thread = asyncio.create_task(asyncio.to_thread(self.q.lock(self.name, shared=True).acquire))
            await asyncio.to_thread(self.wait_for_lock, holding=1, waiting=2)
        self.assertEqual([await task, await thread], [True, True])

    async def run_job(self, handler: Callable[[quorate.Job], Awaitable[object]]) -> object:
        self.q.configure_topic(self.name, max_failures=1)
        handle = self.q.submit(self.name, "")
        async with self.aq.worker(self.name)(handler).running():
            return await asyncio.to_thread(handle.result, PATIENCE)

    async def test_a_job_that_waits_for_its_own_lock_fails_and_does_not_run_for_ever(self) -> None:
        async def job_lock_first(job: quorate.Job) -> None:
            await job.lock(self.name)
            await self.aq.lock(self.name).acquire()

        async def job_lock_last(job: quorate.Job) -> None:
            async with self.aq.lock(self.name):
                await job.lock(self.name)

        async def in_step(job: quorate.Job) -> None:
            await asyncio.create_task(job.step("step", lambda: job_lock_first(job)))

        for handler in job_lock_first, job_lock_last, in_step:
            with self.assertRaisesRegex(quorate.JobFailedError, "DEADLOCK"):
                await self.run_job(handler)

    async def test_a_job_in_a_cycle_with_a_client_runs_again_without_a_failure(self) -> None:
        def rival() -> None:
            with self.q.lock(self.name + ":other"), self.q.lock(self.name):
                pass

        async def handler(job: quorate.Job) -> object:
            await job.lock(self.name)
            if job.attempt == 1:
                in_thread(rival)
                await asyncio.to_thread(self.wait_for_lock, holding=1, waiting=1)
            async with self.aq.lock(self.name + ":other"):
                return [job.attempt, job.failures]

        self.assertEqual(await self.run_job(handler), [2, 0])

    async def test_a_task_or_thread_may_outlive_its_job(self) -> None:
        calls = []

        async def handler(job: quorate.Job) -> None:
            await job.lock(self.name)
            calls.append(asyncio.create_task(self.aq.lock(self.name, shared=True).acquire()))
            calls.append(asyncio.create_task(asyncio.to_thread(self.q.lock(self.name, shared=True).acquire)))
            await asyncio.to_thread(self.wait_for_lock, holding=1, waiting=2)

        await self.run_job(handler)
        self.assertEqual(await asyncio.gather(*calls), [True, True])

    async def test_a_handler_may_wait_for_the_lock_of_a_step_that_runs_beside_it(self) -> None:
        has_lock = asyncio.Event()

        async def handler(job: quorate.Job) -> object:
            async def step() -> None:
                await job.lock(self.name)
                has_lock.set()
                await asyncio.to_thread(self.wait_for_lock, holding=1, waiting=1)

            running = asyncio.create_task(job.step("step", step))
            await has_lock.wait()
            async with self.aq.lock(self.name):
                await running
            return "done"

        self.assertEqual(await self.run_job(handler), "done")
