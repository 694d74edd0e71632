"""Keys, transactions and other commands."""

import math
import threading
from datetime import timedelta

import quorate
from nodes import PATIENCE, Cluster

from .support import NodeTest, in_thread, server, shared_node


class KeysTest(NodeTest):
    def test_a_computed_value_without_room_is_returned_and_passes_its_turn_on(self) -> None:
        cluster = Cluster(server(), "--store-max-memory=1m", size=1)
        self.addCleanup(cluster.close)
        q = self.connect(f"quorate://{cluster.nodes[0].address}")
        for value in (bytes(2 << 20), b"fits"):
            computing = in_thread(lambda value=value: q.get_or_compute(self.name, lambda: value, wait=3600))
            self.assertEqual(computing.result(PATIENCE), value)
        self.assertEqual(q.get(self.name), b"fits")

    def test_values_are_written_as_text_bytes_or_numbers(self) -> None:
        cases: list[tuple[quorate.Value, bytes]] = [
            ("é", b"\xc3\xa9"),
            (b"\0", b"\0"),
            ("", b""),
            (-7, b"-7"),
            (0.5, b"0.5"),
        ]
        for value, stored in cases:
            self.assertTrue(self.q.set(self.name, value))
            self.assertEqual(self.q.get(self.name), stored)
        for wrong in (None, True, object()):
            with self.assertRaisesRegex(TypeError, "serialize"):
                self.q.set(self.name, wrong)  # type: ignore[arg-type]

    def test_the_usual_calls(self) -> None:
        q, a, b = self.q, self.name + ":a", self.name + ":b"
        self.assertEqual((q.get(a), q.exists(a), q.ttl(a), q.expire(a, 1)), (None, False, None, False))
        q.set_many({a: 1, b: "x"})
        self.assertEqual((q.increment(a, 4), q.ttl(a)), (5, math.inf))
        self.assertEqual(q.get_many([a, self.name, b]), [b"5", None, b"x"])
        q.set(a, 1, ttl=timedelta(hours=1))
        q.set(a, 2, keep_ttl=True)
        self.assertAlmostEqual(q.ttl(a) or 0, 3600, delta=PATIENCE)
        self.assertEqual(sorted(q.scan(self.name + ":*")), [a.encode(), b.encode()])
        self.assertEqual((q.delete(a, b, self.name), q.delete(), q.get_many([])), (2, 0, []))
        self.assertEqual((q.call("PING"), q.call("lockinfo", a)["holders"]), ("PONG", []))

    def test_compare_and_set(self) -> None:
        q, key = self.q, self.name
        self.assertEqual(q.get_versioned(key), (None, 0))
        self.assertEqual([q.set(key, value, if_absent=True) for value in "ab"], [True, False])
        version = q.get_versioned(key).version
        self.assertEqual([q.set(key, value, if_version=version) for value in "cd"], [True, False])
        self.assertEqual([q.set(key, value, if_value="c") for value in "ef"], [True, False])
        self.assertEqual(q.get(key), b"e")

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

    def test_a_key_that_becomes_a_hash_during_its_computation_is_an_error(self) -> None:
        with self.assertRaisesRegex(quorate.RefusedError, "WRONGTYPE"):
            self.q.get_or_compute(self.name, lambda: self.q.set_fields(self.name, {"a": 1}))

    def test_a_key_that_can_have_no_marker_is_computed_but_not_invalidated(self) -> None:
        cluster = shared_node(is_secure=True)
        login = cluster.add_user("narrow", "narrow:")
        q = self.connect(f"quorates://{login}localhost:{cluster.nodes[0].port}", ca_file=cluster.ca_file)
        cluster.call("ACL", "SETUSER", "narrow", "~exact")
        for key in "exact", "narrow:{}", "narrow:" + "long" * 3000:
            self.assertEqual((q.get_or_compute(key, lambda: 1), q.get(key)), (b"1", b"1"))
            self.assertRaises(quorate.RefusedError, q.invalidate, key)

    def test_a_transaction_commits_only_while_its_watched_key_is_unchanged(self) -> None:
        transaction = quorate.Transaction().watch(self.name, 0).set(self.name, 1).increment(self.name, 2)
        self.assertEqual(self.q.commit(transaction), ["OK", 3])
        with self.assertRaises(quorate.ConflictError):
            self.q.commit(transaction)
        self.assertEqual(self.q.commit(quorate.Transaction()), [])

    def test_a_refusal_has_its_type_and_leaves_the_connection_usable(self) -> None:
        value = bytes(8 << 20)
        self.q.set(self.name, value)
        for extra in (1, 65_536 - len(self.name) - 3, 65_536 - len(self.name) - 2):
            with self.assertRaisesRegex(quorate.TooLargeError, "8 MiB|8388608"):
                self.q.set(self.name, value + bytes(extra))
        with self.assertRaisesRegex(quorate.TooLargeError, "8388608"):
            self.q.commit(quorate.Transaction().set(self.name, value + b"1"))
        with self.assertRaisesRegex(quorate.TooLargeError, "4096"):
            self.q.publish_many(self.name, range(4097))
        self.assertTrue(self.q.get(self.name) == value)
        with self.assertRaisesRegex(quorate.RefusedError, "integer"):
            self.q.increment(self.name)
        with self.assertRaisesRegex(quorate.UsageError, "Transaction"):
            self.q.call("multi")
        with self.assertRaisesRegex(quorate.UsageError, "ttl must be 0 seconds or more"):
            self.q.set(self.name, 1, ttl=-1)
        self.q.delete(self.name)
