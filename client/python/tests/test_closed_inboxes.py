"""A receive that closes its inbox, and one that an operator reopens."""

import asyncio
import math
import shlex

import quorate
from nodes import PATIENCE, poll

from . import test_tasks


class ClosedInboxTest(test_tasks.TaskTest):
    def test_none_comes_only_with_a_closed_inbox(self) -> None:
        for timeout in (None, 0, 3600, math.inf):

            def handler(job, timeout=timeout):
                got = [job.receive(name, timeout=timeout, or_close=True) for name in "abc"]
                job.sleep("closed", 3600)
                return [*got, job.receive("d")]

            worker, handle = self.jobs.worker()(handler), self.jobs.submit(1)
            for text in ("first", "second"):
                handle.send(text, id=text)
                handle.time_out_receive()
            worker.run_until_empty()
            self.assertTrue(handle.info().inbox_closed)
            self.assertRaisesRegex(quorate.JobGoneError, "closed its inbox", handle.send, "late")
            self.assertFalse(handle.send("first", id="first"))
            handle.signal("closed")
            worker.run_until_empty()
            self.assertEqual(handle.result(0), ["first", "second", None, None])

    def test_a_late_message_is_taken_although_the_worker_has_cached_the_timeout(self) -> None:
        async def handler(job):
            for number in range(20):
                await job.step(str(number), lambda: None)
            if job.attempt == 1:
                self.q.call("QPAUSE", self.task.topic)
            late = await job.receive("a", timeout=0.01, or_close=True)
            return [late, await job.receive("b", timeout=0.01, or_close=True), handle.info().inbox_closed]

        async def main():
            async with quorate.AsyncClient(self.url) as q, q.task(self.task).worker()(handler).running():
                await asyncio.to_thread(poll, "the timeout", lambda: handle.info().waits_for == "pause")
                handle.send("late")
                self.q.call("QRESUME", self.task.topic)
                return await asyncio.to_thread(handle.result, PATIENCE)

        handle = self.jobs.submit(1)
        self.assertEqual(asyncio.run(main()), ["late", None, True])

    def test_a_lost_reply_loses_no_message(self) -> None:
        proxy, url = self.proxy()

        def handler(job):
            job.step("loads the entries", lambda: None)
            got = []
            for name in to_lose.copy():
                proxy.replies_to_drop, to_lose[name] = to_lose[name], 0
                got.append(job.receive(name, or_close=True))
            return got

        to_lose = {"takes": 1, "closes": 1}
        handle = self.jobs.submit(1)
        handle.send("only")
        self.start_worker(self.connect(url).task(self.task).worker()(handler))
        self.assertEqual((handle.result(PATIENCE), proxy.replies_to_drop), (["only", None], 0))

    def test_the_reason_says_how_to_discard_a_wrong_message(self) -> None:
        self.q.configure_topic(self.task.topic, max_failures=1)
        worker, handle = self.jobs.worker()(lambda job: job.receive("it's $x")), self.jobs.submit(1)
        self.q.call("QSIGNAL", self.task.topic, handle.id, "wrong", "json:true", "INBOX")
        with self.assertLogs("quorate"):
            self.assertRaises(quorate.UsageError, worker.run_until_empty)
        words = handle.info().reason.split("quorate job reopen ")[1].splitlines()[0]
        self.assertEqual(self.q.call("QREOPEN", *shlex.split(words)), 1)
        self.assertEqual([handle.send("right", id=id) for id in ("wrong", "new")], [False, True])
        handle.retry()
        worker.run_until_empty()
        self.assertEqual(handle.result(0), "right")
