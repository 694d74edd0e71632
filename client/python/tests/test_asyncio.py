"""What is particular to asyncio: tasks and their cancellation. The other code is shared."""

import asyncio
import contextlib
import inspect
import time
import unittest
from typing import Any

import quorate
from nodes import PATIENCE, poll

from .support import NodeTest, in_thread


class ParityTest(unittest.TestCase):
    def test_blocking_and_asyncio_classes_have_the_same_documented_members(self) -> None:
        for name in ("Client", "JobHandle", "Lock", "Worker"):
            docs = [
                {
                    key: inspect.getdoc(member)
                    for key, member in inspect.getmembers(kind)
                    if not key.startswith("_")
                }
                for kind in (getattr(quorate, name), getattr(quorate, "Async" + name))
            ]
            self.assertEqual(docs[0], docs[1])
            self.assertTrue(all(docs[0].values()))


async def cancel(task: asyncio.Task[Any]) -> None:
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
    assert task.cancelled()


class AsyncioTest(NodeTest, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.through, url = self.proxy()
        self.aq = quorate.AsyncClient(url)
        self.addAsyncCleanup(self.aq.close)

    async def test_a_turn_to_compute_that_comes_after_a_cancellation_is_passed_on(self) -> None:
        await self.aq.get(self.name)
        self.through.reply_delay = 0.5
        call = self.aq.get_or_compute(self.name, asyncio.Future, wait=3600)
        with self.assertRaises(asyncio.TimeoutError):
            await asyncio.wait_for(call, 0.25)
        computing = in_thread(lambda: self.q.get_or_compute(self.name, lambda: 1, wait=3600))
        self.assertEqual(await asyncio.to_thread(computing.result, PATIENCE), b"1")

    async def test_thousands_of_tasks_share_a_connection_that_breaks(self) -> None:
        await self.aq.set(self.name, 0)
        self.through.replies_to_drop = 1
        numbers = await asyncio.gather(*(self.aq.increment(self.name) for _ in range(2500)))
        self.assertEqual(sorted(numbers), list(range(1, 2501)))
        self.assertEqual([key async for key in self.aq.scan(self.name)], [self.name.encode()])

    async def test_more_waits_than_a_connection_may_have(self) -> None:
        async def take_turn() -> None:
            async with self.aq.lock(self.name, shared=True, wait=PATIENCE):
                pass

        async with self.aq.lock(self.name):
            waits = asyncio.gather(*(take_turn() for _ in range(600)))
            await asyncio.to_thread(self.wait_for_lock, holding=1, waiting=600)
        await waits

    async def test_a_cancellation_at_any_moment_leaves_no_lock(self) -> None:
        async def hold() -> None:
            async with self.aq.lock(self.name, ttl=3600, wait=3600):
                await asyncio.Event().wait()

        async with self.aq.lock(self.name):
            waiting = asyncio.create_task(hold())
            await asyncio.to_thread(self.wait_for_lock, holding=1, waiting=1)
            await cancel(waiting)
            await asyncio.to_thread(self.wait_for_lock, holding=1, waiting=0)
        for step in range(40):
            task = asyncio.create_task(hold())
            await asyncio.sleep(step % 4 * step / 10_000)
            await cancel(task)
        async with self.aq.lock(self.name, wait=PATIENCE):
            await asyncio.to_thread(self.wait_for_lock, holding=1, waiting=0)

    async def test_a_cancellation_after_each_turn_of_the_loop_leaves_no_holder(self) -> None:
        async def enter_and_leave(lock: quorate.AsyncLock) -> None:
            async with lock:
                pass

        self.aq = await self.enterAsyncContext(quorate.AsyncClient(self.url))
        for new_lock in (
            lambda: self.aq.lock(self.name, ttl=3600),
            lambda: self.aq.campaign(self.name, "a", ttl=3600),
            lambda: self.aq.join(self.name, "a", ttl=3600),
        ):
            for turns in range(10):
                task = asyncio.create_task(enter_and_leave(new_lock()))
                for _ in range(turns):
                    await asyncio.sleep(0)
                    self.q.set(self.name, 1)  # The replies to earlier writes arrive meanwhile.
                task.cancel()
                await asyncio.wait([task])
                async with self.aq.lock(self.name, wait=PATIENCE):
                    pass

    async def test_a_cancelled_fetch_leaves_no_message(self) -> None:
        await self.aq.configure_topic(self.name, max_failures=1, lease=3600)
        fetching = asyncio.create_task(self.aq.fetch(self.name, wait=PATIENCE))
        await self.aq.get(self.name)
        await cancel(fetching)
        await self.aq.publish(self.name, "job")
        self.assertEqual([m.body for m in await self.aq.fetch(self.name, wait=PATIENCE)], [b"job"])

    async def test_a_cancelled_worker_returns_its_running_jobs_without_a_failure(self) -> None:
        begun = asyncio.Event()

        @self.aq.worker(self.name, concurrency=2, lease=3600)
        async def worker(job: quorate.Job) -> None:
            job.transaction.increment(self.name)
            if job.body == b"endless":
                begun.set()
                await asyncio.Event().wait()

        await self.aq.configure_topic(self.name, max_failures=1)
        await self.aq.publish_many(self.name, ["quick", "endless"])
        running = asyncio.create_task(worker.run())
        await begun.wait()
        await asyncio.to_thread(poll, "the quick job commits", lambda: self.q.get(self.name))
        await cancel(running)
        self.assertEqual([m.body for m in await self.aq.fetch(self.name, wait=PATIENCE)], [b"endless"])
        self.assertEqual(await self.aq.get(self.name), b"1")

    async def test_a_blocking_handler_ends_the_worker_and_costs_no_job(self) -> None:
        await self.aq.configure_topic(self.name, max_failures=1)
        await self.aq.publish(self.name, "job")
        with self.assertRaisesRegex(quorate.UsageError, "async function"):
            await self.aq.worker(self.name)(lambda job: None).run()  # type: ignore[arg-type, return-value]
        self.assertEqual(self.stored_messages(self.name), 1)

    async def test_jobs_that_end_just_after_a_blocked_loop_run_once(self) -> None:
        runs, unblocked, all_begun = [], asyncio.Event(), asyncio.Event()

        # The free handler asks for a job while the leases end.
        @self.aq.worker(self.name, concurrency=5, lease=1)
        async def worker(job: quorate.Job) -> None:
            runs.append(job.body)
            job.transaction.increment(self.name)
            if len(runs) == 4:
                all_begun.set()
            if job.body == b"blocking":
                await all_begun.wait()
                await self.aq.get(self.name)
                unblocked.set()
                time.sleep(2.4)
            await unblocked.wait()

        await self.aq.publish_many(self.name, ["a", "b", "c", "blocking"])
        running = asyncio.create_task(worker.run())
        await asyncio.to_thread(poll, "all jobs commit", lambda: self.q.get(self.name) == b"4")
        await cancel(running)
        self.assertEqual(sorted(runs), [b"a", b"b", b"blocking", b"c"])

    async def test_a_job_with_a_missing_await_fails(self) -> None:
        jobs = []

        @self.aq.worker(self.name)
        async def worker(job: quorate.Job) -> object:
            jobs.append(job)
            job.transaction.set(self.name, "done")
            if job.body == b"lock":
                job.lock(self.name)
                return None
            return self.aq.increment(self.name)

        await self.aq.configure_topic(self.name, max_failures=1)
        await self.aq.publish_many(self.name, ["lock", "call"])
        await worker.run_until_empty()
        lock, call = [info.reason async for info in self.aq.jobs(self.name, state="dead")]
        self.assertIn("without waiting for job.lock", lock)
        self.assertIn("increment() without running it", call)
        self.assertIsNone(await self.aq.get(self.name))
        self.assertRaisesRegex(quorate.UsageError, "has ended", jobs[0].transaction.set, self.name, "late")

    async def test_a_worker_runs_its_schedule_until_it_is_stopped(self) -> None:
        @self.aq.worker(self.name)
        async def worker(job: quorate.Job) -> None:
            job.transaction.set(self.name, job.body)
            worker.stop()

        worker.schedule("often", every=0.05, body="tick")
        await asyncio.wait_for(worker.run(), PATIENCE)
        self.assertEqual(await self.aq.get(self.name), b"tick")

    async def test_a_task_follows_a_key(self) -> None:
        async for state in self.aq.follow(self.name):
            if state.value == b"3":
                break
            await self.aq.increment(self.name)

    async def test_another_event_loop_is_refused(self) -> None:
        await self.aq.connect()
        with self.assertRaisesRegex(quorate.UsageError, "another event loop"):
            await asyncio.to_thread(asyncio.run, self.aq.get(self.name))
