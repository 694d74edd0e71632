"""Keys, transactions and other commands."""

import math
from datetime import timedelta

import quorate
from nodes import PATIENCE

from .support import NodeTest


class KeysTest(NodeTest):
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

    def test_a_comparison_with_a_missing_value_loses_no_update(self) -> None:
        q, key = self.q, self.name
        missing = q.get(key)
        self.assertEqual([q.set(key, value, if_value=missing) for value in "ab"], [True, False])
        self.assertEqual(q.commit(quorate.Transaction().set(key, "c", if_value=missing)), [None])
        with self.assertRaisesRegex(TypeError, "version 0"):
            q.set(key, "d", if_version=None)
        self.assertEqual(q.get(key), b"a")
        self.assertEqual([q.set(key, ""), q.set(key, "e", if_value="")], [True, True])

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
