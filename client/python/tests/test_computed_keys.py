"""`get_or_compute`, and what stops it from storing a value."""

import asyncio
import contextlib
import threading
import unittest

import quorate
from nodes import PATIENCE, Cluster

from .support import NodeTest, in_thread, server, shared_node


class ComputedKeysTest(NodeTest):
    def test_a_computed_value_without_room_is_returned_and_passes_its_turn_on(self) -> None:
        cluster = Cluster(server(), "--store-max-memory=1m", size=1)
        self.addCleanup(cluster.close)
        q = self.connect(f"quorate://{cluster.nodes[0].address}")
        for value in (bytes(2 << 20), b"fits"):
            computing = in_thread(lambda value=value: q.get_or_compute(self.name, lambda: value, wait=3600))
            self.assertEqual(computing.result(PATIENCE), value)
        self.assertEqual(q.get(self.name), b"fits")

    def test_one_of_many_callers_computes_a_missing_value(self) -> None:
        calls, begun = [], threading.Barrier(8)

        def compute() -> str:
            calls.append(self.q.increment(self.name + ":calls"))
            return "report"

        def ask() -> bytes:
            begun.wait()
            return self.q.get_or_compute(self.name, compute, ttl=600, wait=PATIENCE)

        results = [future.result(PATIENCE) for future in [in_thread(ask) for _ in range(8)]]
        self.assertEqual((results, calls), ([b"report"] * 8, [1]))
        self.assertEqual(self.q.get_or_compute(self.name + ":other", compute, wait=0), b"report")

    def test_a_caller_that_has_left_does_not_keep_a_key_empty(self) -> None:
        with self.assertRaises(ZeroDivisionError):
            self.q.get_or_compute(self.name, lambda: 1 // 0, wait=3600)
        self.assertEqual(self.q.with_timeout(2).get_or_compute(self.name, lambda: 1, wait=0), b"1")

    def test_a_value_that_is_refused_passes_its_turn_on(self) -> None:
        with self.assertRaises(quorate.TooLargeError):
            self.q.get_or_compute(self.name, lambda: bytes(9 << 20), wait=3600)
        computing = in_thread(lambda: self.q.get_or_compute(self.name, lambda: 1, wait=3600))
        self.assertEqual(computing.result(PATIENCE), b"1")

    def test_a_running_computation_cannot_undo_an_invalidation(self) -> None:
        cluster = shared_node(is_secure=True)
        url = f"quorates://{cluster.add_user('cache', 'cache:')}localhost:{cluster.nodes[0].port}/1"
        q, other = (self.connect(url, ca_file=cluster.ca_file) for _ in range(2))

        def check(key: bytes) -> None:
            def outdated() -> str:
                other.invalidate(key)
                return "old"

            # The second computation begins while the marker of the first invalidation exists.
            for _ in range(2):
                self.assertEqual((q.get_or_compute(key, outdated, wait=3600), q.get(key)), (b"old", None))
            filling = in_thread(lambda: other.get_or_compute(key, lambda: "new", ttl=600))
            self.assertEqual((filling.result(PATIENCE), q.get(key)), (b"new", b"new"))
            q.invalidate(key)
            self.assertIsNone(other.get(key))

        for key in b"cache:a", b"cache:b.dlq", b"cache:{tag}c", b"cache:\xff":
            check(key)
        for marker in "cache:a{cache:a}:invalidated", "cache:{tag}c:invalidated":
            self.assertGreater(q.ttl(marker), 80_000)

    def test_a_key_that_becomes_a_hash_during_its_computation_stays_one(self) -> None:
        self.assertEqual(
            self.q.get_or_compute(self.name, lambda: self.q.set_fields(self.name, {"a": 1})), b"1"
        )
        with self.assertRaisesRegex(quorate.RefusedError, "WRONGTYPE"):
            self.q.get_or_compute(self.name, lambda: 1)

    def test_a_key_that_can_have_no_marker_is_computed_but_not_invalidated(self) -> None:
        cluster = shared_node(is_secure=True)
        login = cluster.add_user("narrow", "narrow:")
        q = self.connect(f"quorates://{login}localhost:{cluster.nodes[0].port}", ca_file=cluster.ca_file)
        cluster.call("ACL", "SETUSER", "narrow", "~exact")
        for key in "exact", "narrow:{}", "narrow:" + "long" * 3000:
            self.assertEqual((q.get_or_compute(key, lambda: 1), q.get(key)), (b"1", b"1"))
            self.assertRaises(quorate.RefusedError, q.invalidate, key)

    def test_a_computation_stores_nothing_after_a_delete_or_a_write(self) -> None:
        other = self.connect(self.url)
        for change, left in (other.delete, None), (lambda key: other.set(key, "new"), b"new"):

            def outdated(change=change) -> str:
                change(self.name)
                return "old"

            self.assertEqual(self.q.get_or_compute(self.name, outdated, ttl=3600, wait=3600), b"old")
            self.assertEqual(self.q.get(self.name), left)

    def test_a_computation_that_is_slower_than_its_wait_is_stored(self) -> None:
        other = self.connect(self.url)

        def slow() -> str:
            with self.assertRaises(ZeroDivisionError):
                other.get_or_compute(self.name, lambda: 1 // 0, wait=0.05)
            return "slow"

        self.q.get_or_compute(self.name, slow, wait=0.05)
        self.assertEqual(self.q.get(self.name), b"slow")

    def test_a_value_is_stored_although_the_reply_is_lost(self) -> None:
        proxy, url = self.proxy()

        def compute() -> str:
            proxy.replies_to_drop = 1
            return "value"

        self.assertEqual(self.connect(url).get_or_compute(self.name, compute), b"value")
        self.assertEqual(self.q.get(self.name), b"value")


class ManyCallersTest(NodeTest, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.aq = quorate.AsyncClient(self.url)
        self.addAsyncCleanup(self.aq.close)
        self.runs = 0

    async def call_30_times(self, failures: int) -> list[object]:
        async def compute() -> str:
            self.runs += 1
            # The node has all 30 requests when it answers this later one.
            await self.aq.increment(self.name + ":runs")
            if self.runs <= failures:
                raise ConnectionError("the database is down")
            return "value"

        calls = (self.aq.get_or_compute(self.name, compute, wait=3600) for _ in range(30))
        return await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), PATIENCE)

    async def test_all_learn_of_a_failing_loader_after_two_runs(self) -> None:
        errors = await self.call_30_times(failures=2)
        causes = [getattr(error, "cause", type(error)) for error in errors]
        self.assertEqual((causes.count(ConnectionError), causes.count("fill_failed"), self.runs), (2, 28, 2))
        self.assertEqual(await self.call_30_times(failures=0), [b"value"] * 30)

    async def test_one_failure_reaches_only_its_caller(self) -> None:
        results = await self.call_30_times(failures=1)
        self.assertEqual((results.count(b"value"), self.runs), (29, 2))

    async def test_cancelled_computations_fail_nobody(self) -> None:
        async def compute() -> str:
            self.runs += 1
            if self.runs <= 3:
                asyncio.current_task().cancel()
            await self.aq.get(self.name)
            return "value"

        calls = (self.aq.get_or_compute(self.name, compute, wait=3600) for _ in range(10))
        results = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), PATIENCE)
        self.assertEqual(results.count(b"value"), 7)

    async def test_a_cancelled_waiter_leaves_the_connection_alone(self) -> None:
        connection = await self.aq.call("CLIENT", "ID")
        self.q.call("GETV", self.name, "FILL", 3_600_000)
        with self.assertRaises(TimeoutError):
            await asyncio.wait_for(self.aq.get_or_compute(self.name, asyncio.Future, wait=3600), 0.1)
        await self.aq.set(self.name, 1)
        self.assertEqual(await self.aq.call("CLIENT", "ID"), connection)

    async def test_a_cancellation_at_any_moment_leaves_no_turn(self) -> None:
        async def compute() -> str:
            return "value"

        for step in range(60):
            key = f"{self.name}:{step}"
            call = asyncio.create_task(self.aq.get_or_compute(key, compute, wait=3600))
            await asyncio.sleep(step % 4 * step / 50_000)
            call.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await call
            again = self.aq.get_or_compute(key, compute, wait=3600)
            self.assertEqual(await asyncio.wait_for(again, PATIENCE), b"value")
