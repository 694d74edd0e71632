"""What the tests of an application need: a node, new event loops and a worker in the background."""

import asyncio
import os
import tempfile

import quorate
from nodes import PATIENCE, poll
from quorate.testing import Node

from .support import NodeTest, next_line, server


class ApplicationsTest(NodeTest):
    def test_a_client_and_its_worker_survive_their_event_loops(self):
        q = quorate.AsyncClient(self.url)

        @q.worker(self.name)
        async def worker(job):
            job.transaction.increment(self.name)

        for _ in range(2):
            asyncio.run(q.publish(self.name, ""))
            asyncio.run(worker.run_until_empty())
            asyncio.run(q.close())
        self.assertEqual(self.q.get(self.name), b"2")

    def test_a_loop_that_pauses_keeps_the_client_only_while_it_holds_a_lock(self):
        q, loop = quorate.AsyncClient(self.url), asyncio.new_event_loop()
        loop.run_until_complete(q.connect())
        asyncio.run(q.connect())
        loop.run_until_complete((lock := q.lock(self.name)).acquire())
        self.assertRaisesRegex(quorate.UsageError, "another event loop", asyncio.run, q.connect())
        self.assertFalse(lock.lost)
        loop.close()
        asyncio.run(q.connect())
        self.assertTrue(lock.lost)
        asyncio.run(q.close())

    def test_a_worker_in_the_background_finishes_its_job_and_can_run_again(self):
        async def main():
            async with quorate.AsyncClient(self.url) as q:
                begun = asyncio.Event()

                @q.worker(self.name)
                async def worker(job):
                    begun.set()
                    await q.increment(self.name)
                    job.transaction.increment(self.name)

                async with worker.running():
                    pass
                await q.publish(self.name, "")
                async with worker.running():
                    await asyncio.wait_for(begun.wait(), PATIENCE)
                self.assertEqual(await q.get(self.name), b"2")

        asyncio.run(main())

    def test_the_error_of_a_worker_in_the_background_is_logged_and_raised(self):
        worker = self.q.worker(self.name, group="unknown")(print)
        with (
            self.assertLogs("quorate", "ERROR") as logs,
            self.assertRaises(quorate.RefusedError),
            worker.running(),
        ):
            poll("the log", lambda: logs.output)

    def test_an_attached_client_uses_the_node_until_its_end(self):
        self.q.set(self.name, "outside")
        with Node(server=server()) as node:
            node.attach(self.q)
            self.assertIsNone(self.q.get(self.name))
            self.assertEqual(self.q.submit(self.name, "").state(), "ready")
        self.assertEqual(self.q.get(self.name), b"outside")

    def test_a_missing_or_failing_program_is_named(self):
        self.assertRaisesRegex(quorate.UsageError, "QUORATE_SERVER_BINARY", Node, server="no-such-program")
        self.assertRaisesRegex(quorate.UnavailableError, "false failed to start", Node, server="false")

    def test_the_node_ends_with_a_killed_test(self):
        with tempfile.TemporaryDirectory() as directory:
            program = self.start_program(
                f"import tempfile, quorate.testing; tempfile.tempdir = {directory!r}\n"
                f"node = quorate.testing.Node(server={server()!r}); print(node.url); input()"
            )
            quorate.connect(next_line(program)).close()
            self.assertTrue(os.listdir(directory))
            program.kill()
            poll("the node has ended, and its data is deleted", lambda: not os.listdir(directory))
