"""Hashes: their calls, transactions and observers."""

import queue
import signal

import quorate
from nodes import PATIENCE, Cluster

from .support import NodeTest, in_thread, server


class HashTest(NodeTest):
    def test_fields_are_written_read_and_deleted(self):
        q, key = self.q, self.name
        self.assertEqual((q.set_fields(key, {}), q.delete_fields(key), q.get_hash(key)), (0, 0, {}))
        self.assertEqual(q.set_fields(key, {"größe": 1, "": b"\xff"}), 2)
        self.assertEqual(q.set_fields(key, {"größe": 2, "a": ""}), 1)
        self.assertEqual((q.increment_field(key, "größe"), q.increment_field(key, "größe", -5)), (3, -2))
        self.assertEqual(list(q.get_hash(key).items()), [("größe", b"-2"), ("", b"\xff"), ("a", b"")])
        self.assertEqual((q.get_field(key, "a"), q.get_field(key, "missing")), (b"", None))
        self.assertEqual(q.delete_fields(key, "größe", "", "a", "missing"), 3)
        self.assertEqual(q.get_hash_versioned(key), quorate.VersionedHash({}, 0))
        q.set_fields(key, {b"\xff": 1})
        self.assertEqual((q.get_field(key, b"\xff"), q.call("HSCAN", key, 0)[1]), (b"1", [b"\xff", b"1"]))

    def test_each_type_of_a_key_can_be_read(self):
        q, key = self.q, self.name
        self.assertEqual(q.call("TYPE", key), "none")
        q.set_fields(key, {"a": 1})
        self.assertEqual(q.call("TYPE", key), b"hash")
        q.set(key, "text")
        self.assertEqual(q.call("TYPE", key), "string")

    def test_wrong_types_and_too_large_hashes_are_refused(self):
        q, key = self.q, self.name
        self.assertRaisesRegex(TypeError, "must be a dict", q.set_fields, key, "field")
        q.set_fields(key, {str(number): "" for number in range(16_384)})
        q.set_fields(key, {"long": bytes(7 << 20)})
        self.assertRaises(
            quorate.TooLargeError, q.set_fields, key, {"0": "changed", "further": bytes(1 << 20)}
        )
        self.assertEqual(q.get_field(key, "0"), b"")
        self.assertRaisesRegex(quorate.RefusedError, "WRONGTYPE", q.get, key)
        next(states := q.follow_hash(key))
        q.set(key, "text")
        self.assertRaisesRegex(quorate.RefusedError, "WRONGTYPE", next, states)

    def test_a_transaction_watches_and_changes_a_hash(self):
        q, key = self.connect(f"{self.url}/3"), self.name
        q.set_fields(key, {"a": 1, "b": 2})
        change = quorate.Transaction().watch(key, q.get_hash_versioned(key).version)
        change.set_fields(key, {"c": 3}).delete_fields(key, "b").increment_field(key, "a", 4)
        self.assertEqual(q.commit(change.set_fields(key, {}).delete_fields(key)), [1, 1, 5])
        self.assertRaises(quorate.ConflictError, q.commit, change)
        self.assertEqual((q.get_hash(key), self.q.get_hash(key)), ({"a": b"5", "c": b"3"}, {}))

    def test_an_observer_sees_only_whole_updates_while_the_leader_dies(self):
        cluster = Cluster(server())
        self.addCleanup(cluster.close)
        leader = cluster.leader()
        nodes = [node.address for node in sorted(cluster.nodes, key=lambda node: node is not leader)]
        q = self.connect(f"quorate://{','.join(nodes)}/1")
        at_follower = self.connect(f"quorate://{','.join(nodes[::-1])}/1?prefer=first")
        last, begun = 60, queue.Queue()

        def update(number):
            return {"number": b"%d" % number, f"only-in-{number}": b""}

        def observe(client):
            seen = -1
            for fields, _ in client.follow_hash("config"):
                self.assertGreater(int(fields["number"]), seen)
                self.assertEqual(fields, update(seen := int(fields["number"])))
                begun.put(seen)
                if seen == last:
                    return

        q.set_fields("config", update(0))
        observers = [in_thread(lambda: observe(q)), in_thread(lambda: observe(at_follower))]
        self.assertEqual([begun.get(timeout=PATIENCE) for _ in observers], [0, 0])
        for number in range(1, last + 1):
            if number == last // 2:
                leader.signal(signal.SIGKILL)
            self.assertEqual(q.increment_field("counts", "updates"), number)
            q.commit(quorate.Transaction().delete("config").set_fields("config", update(number)))
        for observer in observers:
            observer.result(PATIENCE)
        self.assertEqual(cluster.call("DBSIZE"), 0)
