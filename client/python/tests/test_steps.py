"""Durable steps, beyond the table that tests/libraries/scenarios runs against all libraries."""

import asyncio
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest import mock

import quorate
from nodes import PATIENCE, poll
from quorate._worker.steps.calls import StepCalls

from .support import NodeTest


class StepTest(NodeTest):
    def test_a_step_whose_reply_is_lost_commits_once(self) -> None:
        proxy, url = self.proxy()
        runs = []

        def pay(job: quorate.Job) -> list[int]:
            job.transaction.increment(self.name)
            if not runs:
                proxy.replies_to_drop = 1
            runs.append(job.attempt)
            return [len(runs)]

        handle = self.q.submit(self.name, "")
        worker = self.connect(url).worker(self.name, detached=True)(
            lambda job: job.step("pay", lambda: pay(job))
        )
        self.start_worker(worker)
        self.assertEqual((handle.result(PATIENCE), self.q.get(self.name), runs), ([1], b"1", [1]))

    def test_a_call_does_not_store_a_failure_that_came_after_its_beginning(self) -> None:
        is_running, may_fail, begin_work = threading.Event(), threading.Event(), StepCalls._begin_work

        def ship() -> str:
            if is_running.is_set():
                return "shipped"
            is_running.set()
            may_fail.wait(PATIENCE)
            raise quorate.Reject("no truck")

        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> object:
            def begin_after_the_step(steps: StepCalls, kind: str) -> None:
                if kind == "spawn":
                    may_fail.set()
                    shipping.exception(PATIENCE)
                begin_work(steps, kind)

            with (
                ThreadPoolExecutor() as pool,
                mock.patch.object(StepCalls, "_begin_work", begin_after_the_step),
            ):
                shipping = pool.submit(job.step, "ship", ship)
                is_running.wait(PATIENCE)
                job.spawn("mail", f"{self.name}:mails", "")
                return shipping.result()

        self.q.configure_topic(self.name, max_failures=1)
        handle = self.q.submit(self.name, "")
        worker.run_until_empty()
        self.assertRaisesRegex(quorate.JobFailedError, "'ship' has failed: no truck", handle.result)
        handle.retry()
        worker.run_until_empty()
        self.assertEqual(handle.result(PATIENCE), "shipped")

    def test_a_cancellation_can_take_the_children_along(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            if depth := int(job.body):
                job.join([job.spawn(f"child {at}", self.name, depth - 1) for at in range(2)])
            job.wait_for("never")

        handle = self.q.submit(self.name, 2, tenant="acme")
        worker.run_until_empty()
        self.assertEqual([job.tenant for job in self.q.jobs(self.name)], [b"acme"] * 7)
        self.assertTrue(handle.cancel(children=True))
        self.assertEqual(self.stored_messages(self.name), 0)
        self.assertRaises(quorate.JobGoneError, handle.signal, "never")

    def test_a_long_result_of_a_child_reaches_its_parent_and_a_key(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> object:
            if length := int(job.body):
                return "x" * length
            children = [job.spawn(str(length), self.name, length) for length in (10, 2000)]
            self.assertRaisesRegex(TypeError, "needs a list", job.join, children[0])
            job.join(children)
            return [len(child.result()) for child in children]

        handle = self.q.submit(self.name, 0)
        worker.run_until_empty()
        self.assertEqual(handle.result(PATIENCE), [10, 2000])
        self.assertEqual(len(self.q.call("KEYS", f"*{self.name}*:result:*")), 3)

    def test_a_test_ends_a_wait_as_a_timeout(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> object:
            try:
                return job.wait_for("approval", timeout=86_400)
            except quorate.WaitTimeoutError:
                job.sleep("remind", 86_400)
                return "late"

        early, waiting, signalled = (self.q.submit(self.name, "") for _ in range(3))
        self.assertTrue(early.time_out("approval"))
        worker.run_until_empty()
        self.assertEqual((waiting.time_out("approval"), waiting.signal("approval", 1)), (True, False))
        self.assertEqual(
            (signalled.signal("approval", "timeout:"), signalled.time_out("approval")), (True, False)
        )
        worker.run_until_empty()
        self.assertEqual((early.time_out("remind"), waiting.signal("remind")), (True, True))
        worker.run_until_empty()
        results = [handle.result(PATIENCE) for handle in (early, waiting, signalled)]
        self.assertEqual(results, ["late", "late", "timeout:"])

    def test_a_transaction_signals_in_advance_and_only_once(self) -> None:
        handle = self.q.submit(self.name, "")
        self.assertEqual(
            self.q.commit(quorate.Transaction().signal(self.name, handle.id, "go", b"\xff")), [1]
        )
        self.assertFalse(handle.signal("go", "late"))
        self.q.worker(self.name)(lambda job: job.wait_for("go")).run_until_empty()
        self.assertEqual(handle.result(), b"\xff")

    def test_a_retried_dead_letter_goes_on_behind_its_steps(self) -> None:
        calls = []

        def ship() -> None:
            calls.append("ship")
            if len(calls) < 3:
                raise quorate.Reject("no truck")

        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            job.step("pay", lambda: calls.append("pay"))
            job.step("ship", ship)

        handle = self.q.submit(self.name, "")
        worker.run_until_empty()
        self.assertRaisesRegex(quorate.JobFailedError, "'ship' has failed: no truck", handle.result)
        handle.retry()
        worker.run_until_empty()
        self.assertEqual((handle.result(), calls), (None, ["pay", "ship", "ship"]))

    def test_a_time_that_has_passed_means_now(self) -> None:
        def handler(job: quorate.Job) -> object:
            if job.attempt <= 2:
                raise (quorate.Retry, quorate.Postpone)[job.attempt - 1](-3600)
            job.sleep("until", timedelta(hours=-1))
            job.spawn("child", f"{self.name}:children", "", delay=-3600)
            for timeout in (0, -3600):
                self.assertRaises(quorate.WaitTimeoutError, job.wait_for, str(timeout), timeout=timeout)
            for nonsense in (math.nan, -math.inf):
                self.assertRaises(quorate.UsageError, job.sleep, "nonsense", nonsense)
            return "done"

        handle = self.q.submit(self.name, "")
        self.start_worker(self.q.worker(self.name)(handler))
        self.assertEqual(handle.result(PATIENCE), "done")
        self.assertEqual([job.state for job in self.q.jobs(f"{self.name}:children")], ["ready"])

    def test_a_ttl_that_is_over_is_refused_only_for_a_new_child(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            job.spawn("old", f"{self.name}:children", "", ttl=3600 if job.attempt == 1 else -1)
            if job.attempt == 1:
                raise quorate.Postpone(0)
            job.step("between", lambda: job.transaction.increment(self.name) and None)
            job.spawn("new", f"{self.name}:children", "", ttl=-1)

        handle = self.q.submit(self.name, "")
        self.start_worker(worker)
        self.assertRaisesRegex(quorate.JobFailedError, "TTL", handle.result, PATIENCE)
        self.assertEqual((self.q.get(self.name), self.stored_messages(f"{self.name}:children")), (b"1", 1))

    def test_a_repeated_death_says_that_the_failure_is_stored(self) -> None:
        def ship() -> None:
            raise quorate.Reject("no truck")

        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            try:
                job.step("ship", ship) if job.body == b"step" else job.wait_for("truck")
            finally:
                job.step("audit", lambda: None)

        for body, text in (("step", "'ship' has failed: no truck"), ("wait", "has not come in time")):
            handle = self.q.submit(self.name, body)
            handle.time_out("truck")
            worker.run_until_empty()
            self.assertNotIn("is stored", handle.info().reason)
            handle.retry()
            worker.run_until_empty()
            self.assertRegex(handle.info().reason, f"^.*{text} .this failure is stored.*publish a new job")

    def test_without_time_left_only_a_timeout_inside_a_step_reaches_the_undo(self) -> None:
        async def handler(job: quorate.Job) -> object:
            try:
                if job.body == b"inside":
                    return await job.step("hotel", lambda: asyncio.wait_for(asyncio.Event().wait(), 0))
                return await asyncio.wait_for(job.step("hotel", asyncio.Event().wait), 0)
            except quorate.StepFailedError:
                return await job.step("cancel flight", lambda: "undone")

        self.q.configure_topic(self.name, max_failures=1)
        self.assertEqual(self.run_async(handler, "inside").result(PATIENCE), "undone")
        self.assertRegex(self.run_async(handler, "around").info().reason, "^TimeoutError")

    def run_async(self, handler, body="") -> quorate.JobHandle:
        async def work() -> None:
            async with quorate.AsyncClient(self.url) as q:
                await q.worker(self.name, concurrency=64)(handler).run_until_empty()

        handle = self.q.submit(self.name, body)
        asyncio.run(work())
        return handle

    def test_more_children_than_one_command_can_name_are_spawned_together(self) -> None:
        async def handler(job: quorate.Job) -> int:
            if job.body:
                return int(job.body)
            children = await asyncio.gather(*(job.spawn(str(at), self.name, at) for at in range(1100)))
            await job.join(children)
            return sum([await child.result() for child in children])

        self.assertEqual(self.run_async(handler).result(), sum(range(1100)))

    def test_a_call_without_await_fails_the_job(self) -> None:
        async def handler(job: quorate.Job) -> None:
            job.sleep("nap", 3600)

        handle = self.run_async(handler)
        self.assertIn("await each call", poll("the failure", lambda: handle.info().reason))

    def test_a_wait_in_a_task_group_does_not_end_the_worker(self) -> None:
        async def handler(job: quorate.Job) -> None:
            async with asyncio.TaskGroup() as group:
                group.create_task(job.sleep("nap", 3600))

        info = self.run_async(handler).info()
        self.assertEqual((info.waits_for, info.failures), ("sleep", 0))
