"""The warnings about likely mistakes in a handler."""

import asyncio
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
    def test_a_test_of_a_call_warns_once(self) -> None:
        tests = {
            "wait": lambda job, child: job.wait_for("approval"),
            "step": lambda job, child: job.step("check", lambda: False),
            "lock": lambda job, child: job.lock(self.name),
            "result": lambda job, child: child.result(),
            "comparison": lambda job, child: job.wait_for("approval") != "no",
        }

        async def handler(job):
            if tests[job.body.decode()](job, await job.spawn("child", f"{self.name}:children", "")):
                await job.step("pay", lambda: None)

        self.q.configure_topic(self.name, max_failures=1)
        for name in tests:
            with self.subTest(name):
                handles = [self.q.submit(self.name, name) for _ in range(2)]
                self.assertIn("without await", self.only_warning(handler))
                self.assert_dead(handles, "await each call")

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
            self.assertRegex(self.only_warning(handler), "' waits for 'approval', but .* 'mails' .* job.step")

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
    def test_a_successor_with_the_name_of_its_job_warns_once(self) -> None:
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
            ways[way](job, topic=self.name, body="", **{option: job.body})

        for way, option in itertools.product(ways, ("name", "id")):
            with self.subTest(way, option=option):
                for text in f"{way} {option} 1", f"{way} {option} 2":
                    self.q.publish(self.name, text, **{option: text})
                with self.assertLogs("quorate", "WARNING") as logs:
                    worker.run_until_empty()
                (warning,) = logs.output
                self.assertIn(f"its own name '{way} {option} 1'", warning)

    def test_another_name_or_topic_causes_no_warning(self) -> None:
        async def handler(job):
            job.transaction.publish(f"{self.name}:audit", "", name=job.name)
            if (round := int(job.body) + 1) < 3:
                job.transaction.publish(self.name, round, name=f"poll:{round}")

        self.q.publish(self.name, 0, name="poll:0")
        with self.assertNoLogs("quorate", "WARNING"):
            self.run_async(handler)
        self.assertEqual(self.stored_messages(f"{self.name}:audit"), 3)

    def test_a_dead_letter_that_is_published_again_with_its_name_warns(self) -> None:
        @self.q.worker(f"{self.name}.dlq")
        def worker(job):
            job.transaction.publish(job.dead_letter.topic, job.body, name=job.name)

        self.q.publish(self.name, "", name="order:7")
        self.q.nack(*self.q.fetch(self.name), dead=True)
        with self.assertLogs("quorate", "WARNING") as logs:
            worker.run_until_empty()
        self.assertIn("its own name 'order:7'", logs.output[0])
