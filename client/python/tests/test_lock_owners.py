"""Calls with one owner that overlap end as if they had come one after another."""

import asyncio
import contextlib
import itertools
import sys
import threading
import unittest
from unittest import mock

import quorate
from nodes import PATIENCE
from quorate._lock_owners import LockOwners
from quorate._protocol.ports import clock

from .support import NodeTest, in_thread

MODES = {}, {"wait": 0}, {"slots": 2}, {"shared": True}


class ThreadsTest(NodeTest):
    def test_one_of_six_threads_gets_the_lock(self) -> None:
        barrier = threading.Barrier(6)

        def acquire(lock: quorate.Lock) -> str:
            barrier.wait()
            try:
                return str(lock.acquire())
            except quorate.UsageError:
                return "refused"

        for mode in MODES:
            locks = [self.q.lock(self.name, owner="a", **mode) for _ in range(6)]
            calls = [in_thread(lambda lock=lock: acquire(lock)) for lock in locks]
            self.assertEqual(sorted(call.result(PATIENCE) for call in calls), ["True"] + ["refused"] * 5)
            for lock in locks:
                lock.release()

    def test_no_lock_passes_a_release(self) -> None:
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-5)
        tokens = []

        def take_turns() -> None:
            while len(tokens) < 100:
                with contextlib.suppress(quorate.UsageError), self.q.lock(self.name, owner="a") as lock:
                    tokens.append(lock.token)

        for thread in [in_thread(take_turns) for _ in range(3)]:
            thread.result(PATIENCE)
        self.assertEqual(tokens, sorted(set(tokens)))

    def test_a_signal_at_the_end_of_a_turn_does_not_block_the_owner(self) -> None:
        def end(*arguments: object) -> None:
            if next(calls) == interrupted_call:
                raise KeyboardInterrupt
            real_end(*arguments)

        real_end = LockOwners.end
        for interrupted_call in 0, 1:
            calls = itertools.count()
            try:
                with mock.patch.object(LockOwners, "end", end), self.q.lock(self.name, owner="a"):
                    pass
                self.fail(f"there is no call {interrupted_call}")
            except KeyboardInterrupt:
                # Here the traceback still refers to the request.
                with self.q.lock(self.name, owner="a", wait=0):
                    pass

    def test_a_short_wait_leaves_a_long_one_its_place(self) -> None:
        with self.q.lock(self.name):
            first = in_thread(self.q.lock(self.name, owner="a", wait=PATIENCE).acquire)
            self.wait_for_lock(holding=1, waiting=1)
            second = in_thread(self.q.lock(self.name, wait=PATIENCE).acquire)
            self.wait_for_lock(holding=1, waiting=2)
            for wait in 0, 0.05:
                self.assertFalse(self.q.lock(self.name, owner="a", wait=wait).acquire())
        self.assertEqual((first.result(PATIENCE), second.done()), (True, False))

    def test_the_release_of_a_lost_lock_leaves_the_next_hold_alone(self) -> None:
        first = self.q.lock(self.name, ttl=600)
        first.acquire()
        with mock.patch("quorate._leases.clock", lambda: clock() + 600):
            self.assertTrue(first.lost)
        with self.q.lock(self.name, owner=first.owner) as second:
            self.assertEqual(second.token, first.token)
            self.assertRaises(quorate.LockLostError, first.release)
            self.assertFalse(self.q.lock(self.name, wait=0).acquire())


class TasksTest(NodeTest, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.aq = quorate.AsyncClient(self.url)
        self.addAsyncCleanup(self.aq.close)

    async def test_one_of_six_tasks_gets_the_lock(self) -> None:
        for mode in MODES:
            locks = [self.aq.lock(self.name, owner="a", **mode) for _ in range(6)]
            first, *others = await asyncio.gather(*(lock.acquire() for lock in locks), return_exceptions=True)
            self.assertEqual([first, *map(type, others)], [True] + [quorate.UsageError] * 5)
            await locks[0].release()

    async def test_all_find_that_another_owner_has_the_lock(self) -> None:
        with self.q.lock(self.name):
            calls = (
                self.aq.lock(self.name, owner="a", wait=wait).acquire() for wait in (0, 0, 0.05, 0.01, 0.1)
            )
            self.assertEqual(await asyncio.gather(*calls), [False] * 5)

    async def test_the_next_task_goes_on_if_the_first_is_cancelled(self) -> None:
        locks = [self.aq.lock(self.name, owner="a", wait=PATIENCE) for _ in range(2)]
        with self.q.lock(self.name):
            first, second = (asyncio.create_task(lock.acquire()) for lock in locks)
            await asyncio.to_thread(self.wait_for_lock, holding=1, waiting=1)
            first.cancel()
        self.assertTrue(await second)
        self.assertTrue(await self.aq.set(self.name, 1, fence=locks[1]))

    async def test_the_locks_that_a_job_takes_at_once_have_one_owner(self) -> None:
        @self.aq.worker(self.name)
        async def worker(job: quorate.Job) -> object:
            a, again, b = await asyncio.gather(*(job.lock(self.name + end, wait=0) for end in "aab"))
            return [a is again, a.owner == b.owner]

        self.q.configure_topic(self.name, max_failures=1)
        job = self.q.submit(self.name, "")
        await worker.run_until_empty()
        self.assertEqual(job.result(PATIENCE), [True, True])
