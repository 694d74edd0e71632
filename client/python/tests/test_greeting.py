"""The check that the cluster has the feature level of this library."""

import shutil
import signal

import quorate
from nodes import PATIENCE, Cluster
from proxy import RefusingProxy

from .support import NodeTest, in_thread, server

UPGRADE = "^this library needs a cluster of Quorate 0.9.0 or later; upgrade the servers first"


class GreetingTest(NodeTest):
    def own_cluster(self, *flags: str) -> Cluster:
        cluster = Cluster(server(), *flags, size=1, shards=4)
        self.addCleanup(cluster.close)
        return cluster

    def test_each_call_gets_one_error_until_the_cluster_is_upgraded(self) -> None:
        (node,) = self.own_cluster("--max-feature-level=8").nodes
        q = quorate.Client(f"quorate://{node.address}/1")
        self.addCleanup(q.close)
        for call in (q.connect, lambda: q.set("k", 1), q.lock("a").acquire, q.worker("a")(print).run):
            with self.assertRaisesRegex(quorate.RefusedError, f"{UPGRADE}.*--max-feature-level") as raised:
                in_thread(call).result(PATIENCE)
            self.assertEqual(raised.exception.cause, "needs_level")
        node.signal(signal.SIGKILL)
        node.command.remove("--max-feature-level=8")
        node.start()
        upgraded = quorate.Client(f"quorate://{node.address}/1")
        self.addCleanup(upgraded.close)
        self.assertIsNone(upgraded.get("k"))

    def test_a_node_that_lacks_the_command_gives_that_error_unless_another_serves(self) -> None:
        old = RefusingProxy(self.cluster.nodes[0].port, "LEVEL", "ERR", "unknown subcommand")
        self.addCleanup(old.close)
        with self.assertRaisesRegex(quorate.RefusedError, f"{UPGRADE}.*unknown subcommand"):
            self.connect(f"quorate://{old.address}")
        self.assertTrue(
            self.connect(f"quorate://{old.address},{self.cluster.nodes[0].address}").set(self.name, 1)
        )

    def test_a_node_that_has_just_started_on_an_empty_directory_is_not_refused(self) -> None:
        cluster = self.own_cluster()
        (node,) = cluster.nodes
        node.signal(signal.SIGKILL)
        shutil.rmtree(cluster.directory / "node1")
        q = quorate.Client(f"quorate://{node.address}")
        self.addCleanup(q.close)
        first_write = in_thread(lambda: q.set("k", 1))
        node.start()
        self.assertTrue(first_write.result(PATIENCE))
