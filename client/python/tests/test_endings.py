"""How a delivery ends if its handler races, loops, or is cancelled."""

import asyncio
import builtins
import contextlib
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import quorate
from nodes import PATIENCE, poll

from .support import NodeTest, in_thread, next_line


async def first_of(*calls):
    tasks = [asyncio.ensure_future(call) for call in calls]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def cancel_when_begun(start):
    """Like `asyncio.wait_for` with a timeout that ends while the step's function runs."""
    begun = asyncio.Event()

    async def hang():
        begun.set()
        await asyncio.Event().wait()

    task = asyncio.ensure_future(start(hang))
    await begun.wait()
    return await asyncio.wait_for(task, 0.001)


class EndingTest(NodeTest):
    def run_async(self, handler, *, url=None, **options) -> None:
        async def work() -> None:
            async with quorate.AsyncClient(url or self.url) as q:
                await q.worker(self.name, **options)(handler).run_until_empty()

        in_thread(lambda: asyncio.run(work())).result(PATIENCE)

    def submit(self, count=1):
        return [self.q.submit(self.name, "") for _ in range(count)]

    def assert_dead(self, handles, reason) -> None:
        for handle in handles:
            info = handle.info()
            self.assertEqual((info.state, info.failures), ("dead", 1))
            self.assertRegex(info.reason.partition("\n")[0], reason)


class OverlapTest(EndingTest):
    def test_two_calls_for_one_lock_at_once_get_the_same_lock(self) -> None:
        async def lock_twice(job):
            first, second = await asyncio.gather(job.lock(self.name), job.lock(self.name))
            return first.token == second.token

        (handle,) = self.submit()
        self.run_async(lock_twice)
        self.assertIs(handle.result(timeout=PATIENCE), True)

    def test_two_waits_at_once_make_a_dead_letter_that_shows_timeout(self) -> None:
        async def race(job):
            await first_of(job.wait_for("approval"), job.sleep("deadline", 3600))

        async def beside(job):
            deadline = asyncio.ensure_future(job.sleep("deadline", 3600))
            try:
                await job.wait_for("approval")
            finally:
                await asyncio.gather(deadline, return_exceptions=True)

        for handler in (race, beside):
            handles = self.submit(10)
            with self.assertLogs("quorate") as logs:
                self.run_async(handler, concurrency=3)
            self.assert_dead(handles, r"one at a time.*wait_for\(name, timeout=")
            self.assertEqual(sum("is rejected" in line for line in logs.output), 10)

    def test_two_waits_in_threads_make_a_dead_letter_or_a_true_warning(self) -> None:
        @self.q.worker(self.name)
        def worker(job):
            both = threading.Barrier(2)
            with ThreadPoolExecutor(2) as pool:
                waits = [pool.submit(lambda n=name: (both.wait(), job.wait_for(n))) for name in "ab"]
            waits[0].result()

        handles = self.submit(10)
        with self.assertLogs("quorate") as logs:
            worker.run_until_empty()
        # A thread that the machine holds up for long comes too late.
        dead = [handle for handle in handles if handle.state() == "dead"]
        self.assertGreater(len(dead), 5)
        self.assert_dead(dead, "timeout=")
        self.assertEqual(sum("is rejected" in line for line in logs.output), len(dead))

    def test_a_mistake_behind_a_wait_on_its_way_is_not_logged_as_a_rejection(self) -> None:
        async def handler(job):
            async def late_sleep():
                # In this turn of the loop, QWAIT has left and its reply cannot be read yet.
                await asyncio.sleep(0)
                await job.sleep("deadline", 3600)

            await job.step("load", lambda: None)
            late = asyncio.ensure_future(late_sleep())
            try:
                await job.wait_for("approval")
            finally:
                await asyncio.gather(late, return_exceptions=True)

        (handle,) = self.submit()
        with self.assertLogs("quorate") as logs:
            self.run_async(handler)
        self.assertEqual(handle.info().waits_for, "signal")
        self.assertRegex("".join(logs.output), "waits, although its handler has a bug: .*timeout=")
        self.assertNotIn("rejected", "".join(logs.output))

    def test_results_without_a_join_show_join(self) -> None:
        async def handler(job):
            children = [await job.spawn(name, f"{self.name}:child", "") for name in "ab"]
            await asyncio.gather(*(child.result() for child in children))

        handles = self.submit()
        with self.assertLogs("quorate"):
            self.run_async(handler)
        self.assert_dead(handles, r"job\.join\(children\)")

    def test_stored_values_are_read_together_and_within_a_step(self) -> None:
        async def handler(job):
            if job.body:
                return int(job.body)
            children = [await job.spawn(str(at), self.name, at) for at in (1, 2, 3)]
            await job.join(children)
            total = job.step("sum", lambda: asyncio.gather(*(child.result() for child in children)))
            return await asyncio.gather(total, *(child.result() for child in children))

        (handle,) = self.submit()
        self.run_async(handler)
        self.assertEqual(handle.result(PATIENCE), [[1, 2, 3], 1, 2, 3])

    def test_a_read_beside_a_dead_child_does_not_make_its_failure_final(self) -> None:
        is_repaired = False

        async def handler(job):
            if job.body == b"bad" and not is_repaired:
                raise quorate.Reject("broken")
            if job.body:
                return job.body.decode()
            children = [await job.spawn(name, self.name, name) for name in ("bad", "good")]
            await job.join(children)
            return await asyncio.gather(*(child.result() for child in children))

        (handle,) = self.submit()
        with self.assertLogs("quorate"):
            self.run_async(handler)
        self.assert_dead([handle], "'bad' has failed: broken")
        is_repaired = True
        self.q.retry_jobs(self.name, *(info.first_id for info in self.q.jobs(self.name, state="dead")))
        self.run_async(handler)
        self.assertEqual(handle.result(PATIENCE), ["bad", "good"])


class CancellationTest(EndingTest):
    def test_a_timeout_around_a_step_fails_it_and_the_last_attempt_undoes(self) -> None:
        undone = []

        async def handler(job):
            await job.step("flight", lambda: 1)
            try:
                await cancel_when_begun(lambda hang: job.step("hotel", hang))
            except quorate.StepFailedError as error:
                await job.step("cancel flight", lambda: undone.append(job.attempt))
                return error.reason.partition("\n")[0]

        self.q.configure_topic(self.name, max_failures=2, backoff=[3600])
        (handle,) = self.submit()
        with self.assertLogs("quorate", "ERROR") as logs:
            self.run_async(handler)
        self.assertIn("failed in attempt 1", logs.output[0])
        self.assertEqual((handle.info().failures, undone), (1, []))
        self.assertRegex(handle.info().reason, "^TimeoutError: the step 'hotel' was cancelled")
        handle.retry()
        with self.assertLogs("quorate") as logs:
            self.run_async(handler)
        self.assertRegex(handle.result(PATIENCE), "'hotel' was cancelled")
        self.assertEqual((undone, len(logs.output)), ([2], 1))
        self.assertRegex(logs.output[0], "the step 'hotel' of .* has failed permanently")

    def test_the_error_that_has_cancelled_a_step_decides(self) -> None:
        errors = {b"reject": quorate.Reject("no such customer"), b"fail": KeyError("price")}

        async def handler(job):
            begun = asyncio.Event()
            async with asyncio.TaskGroup() as group:
                group.create_task(job.step("hotel", lambda: (begun.set(), asyncio.Event().wait())[1]))
                await begun.wait()
                raise errors[job.body]

        self.q.configure_topic(self.name, backoff=[3600])
        rejected, failed = (self.q.submit(self.name, body) for body in errors)
        with self.assertLogs("quorate"):
            self.run_async(handler)
        self.assert_dead([rejected], "^no such customer$")
        self.assertRegex(failed.info().reason, "^KeyError: 'price'\n")

    def test_the_first_error_of_a_mixed_group_decides_with_a_warning(self) -> None:
        no, busy = quorate.Reject("no"), OSError("busy")
        groups = [[no, busy], [busy, no], [no, no], [busy, KeyError()]]

        async def handler(job):
            raise builtins.ExceptionGroup("all have failed", groups[int(job.body)])

        self.q.configure_topic(self.name, backoff=[3600])
        jobs = [self.q.submit(self.name, number) for number in range(len(groups))]
        with self.assertLogs("quorate") as logs:
            self.run_async(handler)
        self.assertEqual([job.state() for job in jobs], ["dead", "delayed"] * 2)
        warned_of = re.findall(r"different outcomes \((.*?)\)", "".join(logs.output))
        self.assertEqual(warned_of, ["Reject, OSError", "OSError, Reject"])

    def test_a_cancelled_worker_undoes_nothing_in_the_last_attempt(self) -> None:
        undone = []

        async def main():
            begun, q = asyncio.Event(), quorate.AsyncClient(self.url)

            @q.worker(self.name)
            async def worker(job):
                try:
                    await job.step("hotel", lambda: (begun.set(), asyncio.Event().wait())[1])
                except quorate.StepFailedError:
                    undone.append(job.id)

            running = asyncio.ensure_future(worker.run())
            await begun.wait()
            # As `asyncio.run` does at its end, here with the handler first.
            for task in [*asyncio.all_tasks() - {asyncio.current_task(), running}, running]:
                task.cancel()
            await asyncio.gather(running, return_exceptions=True)
            await q.close()

        self.q.configure_topic(self.name, max_failures=1)
        (handle,) = self.submit()
        asyncio.run(main())
        self.assertEqual((handle.state(), handle.info().failures, undone), ("ready", 0, []))

    def test_a_wait_that_is_cancelled_at_any_moment_waits_or_leaves_no_trace(self) -> None:
        outcomes = {}

        async def handler(job):
            job.on_outcome(lambda error: outcomes.setdefault(job.first_id, error))
            waiting = asyncio.ensure_future(job.wait_for("go"))
            await asyncio.sleep(int(job.body) / 1000)
            waiting.cancel()
            await asyncio.gather(waiting, return_exceptions=True)
            job.transaction.increment(self.name)

        handles = [self.q.submit(self.name, ms) for ms in (0, *range(45, 60), 500)]
        self.run_async(handler, concurrency=4)
        done = [handle for handle in handles if handle.state() == "done"]
        for handle in set(handles) - set(done):
            self.assertEqual((handle.info().waits_for, handle.info().failures), ("signal", 0))
            self.assertIsInstance(outcomes[handle.id], quorate.Suspended)
        self.assertEqual([outcomes[handle.id] for handle in done], [None] * int(self.q.get(self.name)))

    def test_a_task_that_a_handler_has_kept_cannot_cancel_a_later_job(self) -> None:
        for suspends in (False, True):
            tasks = []

            async def handler(job, tasks=tasks, suspends=suspends):
                for task in tasks:
                    task.cancel()
                if suspends or len(tasks) % 2:
                    await asyncio.sleep(0)
                tasks.append(asyncio.current_task())
                asyncio.get_running_loop().call_soon(tasks[-1].cancel)
                return job.attempt

            handles = self.submit(6)
            self.run_async(handler)
            self.assertEqual([handle.result(PATIENCE) for handle in handles], [1] * 6)

    def test_a_handler_that_cancels_itself_as_it_returns_is_done(self) -> None:
        async def handler(job):
            asyncio.current_task().cancel()

        handles = self.submit(3)
        self.run_async(handler)
        self.assertEqual([handle.state() for handle in handles], ["done"] * 3)

    def test_a_suspension_of_the_handlers_own_is_a_failure(self) -> None:
        def handler(job):
            raise quorate.Suspended("made up")

        self.q.configure_topic(self.name, max_failures=1)
        handles = self.submit()
        with self.assertLogs("quorate", "ERROR"):
            self.q.worker(self.name)(handler).run_until_empty()
        self.assert_dead(handles, "made up")


class LoopTest(EndingTest):
    def test_a_loop_around_a_failed_step_costs_only_its_own_job(self) -> None:
        def blocking(job):
            while not job.body:
                with contextlib.suppress(Exception):
                    job.step("poll", lambda: 1 / 0)

        async def with_asyncio(job):
            while not job.body:
                with contextlib.suppress(Exception):
                    await job.step("poll", lambda: 1 / 0)

        self.q.configure_topic(self.name, backoff=[3600])
        for run in (self.q.worker(self.name)(blocking).run_until_empty, lambda: self.run_async(with_asyncio)):
            looping, other = self.q.submit(self.name, ""), self.q.submit(self.name, "other")
            with self.assertLogs("quorate", "ERROR") as logs:
                run()
            self.assertEqual((other.state(), looping.info().failures), ("done", 1))
            self.assertRegex(looping.info().reason, "^ZeroDivisionError")
            self.assertEqual(sum("a loop probably catches" in line for line in logs.output), 1)

    def test_the_refusals_of_a_loop_count_on_after_its_handler_has_ended(self) -> None:
        async def loop(job):
            for _ in range(50):
                with contextlib.suppress(BaseException):
                    await job.sleep("rest", 3600)

        async def handler(job):
            if job.body:
                await loops[0]
            else:
                loops.append(asyncio.create_task(loop(job)))
                await asyncio.shield(loops[0])

        loops = []
        self.q.publish_many(self.name, ["", "waits for the loop"])
        with self.assertLogs("quorate", "ERROR") as logs:
            self.run_async(handler)
        self.assertEqual(sum("a loop probably catches" in line for line in logs.output), 1)

    def test_a_loop_that_catches_everything_ends_and_sigterm_still_works(self) -> None:
        loop = """
    while not job.body:
        try:
            calls.append(job.id)
            %s
        except BaseException:
            pass
"""
        blocking = "@q.worker(name)\ndef worker(job):%s\nworker.run()"
        with_asyncio = (
            "@quorate.AsyncClient().worker(name)\nasync def worker(job):%s\nasyncio.run(worker.run())"
        )
        prelude = """
import asyncio, logging, threading
logging.disable()
calls = []
def report():
    while len(calls) < 10_001:
        time.sleep(0.01)
    print("parked")
threading.Thread(target=report, daemon=True).start()
"""
        for worker, call in (
            (blocking, "job.sleep('nap', 3600)"),
            (with_asyncio, "await job.sleep('nap', 3600)"),
            (with_asyncio, "await asyncio.create_task(job.sleep('nap', 3600))"),
        ):
            with self.subTest(call):
                looping, other = self.q.submit(self.name, ""), self.q.submit(self.name, "other")
                program = self.start_program(f"{prelude}{worker % (loop % call)}\nprint(len(calls) < 10_005)")
                other.result(PATIENCE)
                self.assertEqual((next_line(program), looping.info().waits_for), ("parked", "sleep"))
                program.terminate()
                self.assertEqual((next_line(program), program.wait(PATIENCE)), ("True", 0))

    def test_calls_that_are_refused_together_are_no_loop(self) -> None:
        async def handler(job):
            try:
                await job.sleep("nap", 3600)
            finally:
                spawns = [job.spawn(str(at), self.name, "") for at in range(50)]
                await asyncio.gather(*spawns, return_exceptions=True)

        (handle,) = self.submit()
        with self.assertNoLogs("quorate", "WARNING"):
            self.run_async(handler)
        self.assertEqual((handle.info().waits_for, self.stored_messages(self.name)), ("sleep", 1))

    def test_the_time_limit_sends_an_earlier_decision(self) -> None:
        async def handler(job):
            with contextlib.suppress(Exception):
                await job.step("", lambda: None)
            await asyncio.Event().wait()

        handles = self.submit()
        with self.assertLogs("quorate"):
            self.run_async(handler, time_limit=0.2)
        self.assert_dead(handles, "1 to 256 bytes")


class TimeLimitLogTest(EndingTest):
    def setUp(self) -> None:
        super().setUp()
        self.q.configure_topic(self.name, backoff=[3600])
        self.submit()

    def test_it_shows_where_a_thread_hangs_and_what_it_raises_later(self) -> None:
        released = threading.Event()
        self.addCleanup(released.set)

        def query() -> None:
            released.wait(PATIENCE)
            raise KeyError("the cause")

        with self.assertLogs("quorate") as logs:
            self.q.worker(self.name, time_limit=0.5)(lambda _: query()).run_until_empty()
            released.set()
            poll("the late error", lambda: len(logs.output) == 2)
        self.assertRegex(
            logs.output[0], r"(?s)^ERROR.*has reached its time limit; .*in query\n +released.wait"
        )
        self.assertRegex(logs.output[1], r"(?s)^WARNING.*after its time limit\n.*KeyError: 'the cause'")

    def test_it_shows_where_a_task_hangs_and_not_its_cancellation(self) -> None:
        async def query() -> None:
            await asyncio.Event().wait()

        async def handler(_: quorate.Job) -> None:
            await query()

        with self.assertLogs("quorate") as logs:
            self.run_async(handler, time_limit=0.2)
        (record,) = logs.output
        self.assertRegex(record, r"(?s)^ERROR.*has reached its time limit; .*in handler\n.*in query\n +await")

    def test_it_shows_what_a_cancelled_task_raises(self) -> None:
        async def handler(_: quorate.Job) -> None:
            try:
                await asyncio.Event().wait()
            finally:
                raise KeyError("the cause")

        with self.assertLogs("quorate") as logs:
            self.run_async(handler, time_limit=0.2)
        self.assertRegex(logs.output[-1], r"(?s)^WARNING.*after its time limit\n.*KeyError: 'the cause'")


class StopTest(EndingTest):
    def test_a_logged_rejection_stands_if_the_grace_ends_before_it_is_sent(self) -> None:
        @self.q.worker(self.name, grace=0)
        def worker(job):
            def outlast_the_worker(_):
                worker.stop()
                stopped.wait(PATIENCE)

            job.on_outcome(outlast_the_worker)
            raise quorate.Reject("no such customer")

        handles, stopped = self.submit(), threading.Event()
        self.addCleanup(stopped.set)
        with self.assertLogs("quorate") as logs:
            worker.run()
        self.assertIn("is rejected", logs.output[0])
        self.assert_dead(handles, "no such customer")


class LostLockTest(EndingTest):
    def test_a_write_that_a_lost_lock_fences_is_no_failure(self) -> None:
        def write(job):
            lock = job.lock(self.name)
            self.q.call("UNLOCK", self.name, "OWNER", lock.owner, "TOKEN", lock.token)
            if b"own write" in job.body:
                self.q.set(self.name, "late", fence=lock)
            job.transaction.set(self.name, "late")

        @self.q.worker(self.name)
        def worker(job):
            return job.step("write", lambda: write(job)) if b"step" in job.body else write(job)

        for body in "own write", "own write in a step", "commit", "commit of a step":
            handle = self.q.submit(self.name, body)
            with self.assertLogs("quorate", "WARNING") as logs:
                worker.run_until_empty()
            self.assertIn("will run again", logs.output[-1])
            self.assertEqual((handle.info().failures, self.q.get(self.name)), (0, None), body)
            handle.cancel()
