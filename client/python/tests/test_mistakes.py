"""The mistakes of a handler, and the healthy programs that look like them."""

import asyncio
import contextlib
import inspect
import itertools

import quorate

from .test_endings import EndingTest


class MistakeTest(EndingTest):
    def only_warning(self, handler) -> str:
        with self.assertLogs("quorate", "WARNING") as logs:
            self.run_async(handler)
        (warning,) = [record.getMessage() for record in logs.records if record.levelname == "WARNING"]
        return warning


class MissingAwaitTest(MistakeTest):
    def test_a_test_of_a_call_makes_a_dead_letter(self) -> None:
        tests = {
            "wait": lambda job, child: job.wait_for("approval"),
            "step": lambda job, child: job.step("check", lambda: False),
            "lock": lambda job, child: job.lock(self.name),
            "result": lambda job, child: child.result(),
            "comparison": lambda job, child: job.wait_for("approval") != "no",
        }

        async def handler(job):
            if tests[job.body.decode()](job, await job.spawn("child", f"{self.name}:children", "")):
                self.q.set(self.name, "paid")

        for name in tests:
            with self.subTest(name):
                handles = [self.q.submit(self.name, name) for _ in range(2)]
                with self.assertLogs("quorate", "ERROR"):
                    self.run_async(handler)
                self.assert_dead(handles, "without await")
        self.assertIsNone(self.q.get(self.name))

    def test_a_call_works_wherever_a_coroutine_does(self) -> None:
        async def handler(job):
            a, b, c = calls = [job.step(name, name.upper) for name in "abc"]
            self.assertTrue(inspect.iscoroutine(a) and asyncio.iscoroutine(a))
            self.assertEqual(inspect.getcoroutinestate(a), inspect.CORO_CREATED)
            self.assertEqual((calls.index(c), len(set(calls))), (2, 3))
            job.wait_for("unused").close()
            task = asyncio.create_task(a)
            self.assertIn("step()", repr(task))
            return [await task, await asyncio.wait_for(b, 60), *await asyncio.gather(c)]

        (handle,) = self.submit()
        with self.assertNoLogs("quorate", "WARNING"):
            self.run_async(handler)
        self.assertEqual(handle.result(), ["A", "B", "C"])


class UnsentMessageTest(MistakeTest):
    def test_a_wait_behind_an_unsent_message_warns_once(self) -> None:
        async def wait(job):
            job.transaction.publish("mails", "please approve")
            await job.wait_for("approval")

        async def sleep(job):
            job.transaction.signal("mails", 1, "go")
            await job.sleep("approval", 3600)

        async def join(job):
            job.transaction.call("pub", "mails", "please approve")
            await job.join([await job.spawn("approval", f"{self.name}:children", "")])

        for handler in wait, sleep, join:
            self.submit(2)
            self.assertRegex(self.only_warning(handler), "' waits, but .* 'mails' .* job.step")

    def test_a_message_in_a_step_and_other_writes_cause_no_warning(self) -> None:
        async def handler(job):
            def send():
                job.transaction.publish(f"{self.name}:mails", "please approve")

            job.transaction.set(self.name, "done")
            await job.step("send", send)
            await job.wait_for("approval")

        self.submit()
        with self.assertNoLogs("quorate", "WARNING"):
            self.run_async(handler)
        self.assertEqual(self.stored_messages(f"{self.name}:mails"), 1)


class OwnNameTest(MistakeTest):
    def test_a_successor_with_the_name_of_its_job_makes_a_dead_letter(self) -> None:
        def add(job, **same):
            job.transaction.publish(**same)

        ways = {
            "transaction": add,
            "step": lambda job, **same: job.step("next", lambda: add(job, **same)),
            "publish": lambda job, **same: self.q.publish(**same),
            "submit": lambda job, **same: self.q.submit(**same),
            "commit": lambda job, **same: self.q.commit(quorate.Transaction().publish(**same)),
        }

        @self.q.worker(self.name)
        def worker(job):
            way, option, _ = job.body.decode().split()
            job.transaction.increment(self.name)
            with contextlib.suppress(Exception):
                ways[way](job, topic=self.name, body="", **{option: job.body})

        for way, option in itertools.product(ways, ("name", "id")):
            with self.subTest(way, option=option):
                handle = self.q.submit(self.name, f"{way} {option} 1", **{option: f"{way} {option} 1"})
                with self.assertLogs("quorate", "ERROR"):
                    worker.run_until_empty()
                self.assert_dead([handle], f"its own name '{way} {option} 1'")
        self.assertIsNone(self.q.get(self.name))

    def test_another_name_or_topic_causes_no_warning(self) -> None:
        async def handler(job):
            job.transaction.publish(f"{self.name}:audit", "", name=job.name)
            if (round := int(job.body) + 1) < 3:
                job.transaction.publish(self.name, round, name=f"poll:{round}")

        self.q.publish(self.name, 0, name="poll:0")
        with self.assertNoLogs("quorate", "WARNING"):
            self.run_async(handler)
        self.assertEqual(self.stored_messages(f"{self.name}:audit"), 3)

    def test_a_dead_letter_that_is_published_again_with_its_name_stays(self) -> None:
        @self.q.worker(f"{self.name}.dlq")
        def worker(job):
            job.transaction.publish(job.dead_letter.topic, job.body, name=job.name)

        self.q.publish(self.name, "", name="order:7")
        self.q.nack(*self.q.fetch(self.name), dead=True)
        with self.assertLogs("quorate", "WARNING") as logs:
            worker.run_until_empty()
        self.assertIn("its own name 'order:7'", logs.output[0])
        self.assertEqual(self.stored_messages(f"{self.name}.dlq"), 1)


class ClientLockTest(MistakeTest):
    def test_a_write_of_what_was_read_under_a_released_lock_makes_a_dead_letter(self) -> None:
        @self.q.worker(self.name)
        def worker(job):
            with self.q.lock(self.name):
                balance = int(self.q.get(self.name) or 0)
            job.transaction.set(self.name, balance + 1)

        handles = self.submit()
        with self.assertLogs("quorate", "ERROR"):
            worker.run_until_empty()
        self.assert_dead(handles, "use job.lock")
        self.assertIsNone(self.q.get(self.name))

    def test_a_write_of_what_was_listed_under_a_released_lock_makes_a_dead_letter(self) -> None:
        @self.q.worker(self.name)
        def worker(job):
            with self.q.lock(self.name):
                balance = int(self.q.get_prefix(self.name)[self.name])
            job.transaction.set(self.name, balance + 1)

        self.q.set(self.name, 1)
        handles = self.submit()
        with self.assertLogs("quorate", "ERROR"):
            worker.run_until_empty()
        self.assert_dead(handles, "use job.lock")

    def test_a_semaphore_around_the_transaction_does_no_harm(self) -> None:
        @self.q.worker(self.name)
        def worker(job):
            with self.q.lock(self.name, slots=3):
                job.transaction.increment(self.name)
            return job.transaction

        self.q.publish(self.name, "")
        worker.run_until_empty()
        self.assertEqual(self.q.get(self.name), b"1")

    def test_a_handler_cannot_commit_its_transaction_a_second_time(self) -> None:
        @self.q.worker(self.name)
        def worker(job):
            job.transaction.increment(self.name)
            self.assertRaisesRegex(quorate.UsageError, "the worker commits", self.q.commit, job.transaction)

        self.q.publish(self.name, "")
        worker.run_until_empty()
        self.assertEqual(self.q.get(self.name), b"1")

    def test_a_returned_error_or_transaction_makes_a_dead_letter(self) -> None:
        for value, advice in (quorate.Postpone(1), "raise it"), (quorate.Transaction(), "job.transaction"):
            job_id = self.q.publish(self.name, "")
            with self.assertLogs("quorate", "ERROR"):
                self.q.worker(self.name)(lambda job, value=value: value).run_until_empty()
            info = self.q.job(self.name, job_id).info()
            self.assertEqual(info.state, "dead")
            self.assertIn(advice, info.reason)

    def test_locks_that_protect_what_they_should_do_no_harm(self) -> None:
        @self.q.worker(self.name)
        def worker(job):
            def deposit():
                job.transaction.set(self.name, int(self.q.get(self.name) or 0) + 1)

            for number in range(2):
                with self.q.lock(self.name):
                    job.step(f"deposit {number}", deposit)
            with self.q.lock(f"{self.name}:unrelated"):
                self.q.get(f"{self.name}:other")
                version = self.q.get_versioned(self.name).version
            job.transaction.watch(self.name, version).increment(self.name)

        self.submit()
        with self.q.lock(f"{self.name}:run"):
            worker.run_until_empty()
        self.assertEqual(self.q.get(self.name), b"3")

    def test_an_error_under_a_lock_keeps_its_meaning(self) -> None:
        @self.q.worker(self.name)
        def worker(job):
            with self.q.lock(self.name):
                job.transaction.increment(self.name)
                raise quorate.Postpone(600)

        (handle,) = self.submit()
        worker.run_until_empty()
        self.assertEqual(handle.state(), "delayed")
