"""The calls of level 5 with a node of version 0.4, which QUORATE_RELEASED_SERVER names."""

import os

from nodes import Cluster, poll

from . import test_history, test_jobs


class ReleasedServerTest(test_history.Level4Calls, test_jobs.JobTest):
    def setUp(self):
        self.name = self.id()
        self.cluster = Cluster(os.environ["QUORATE_RELEASED_SERVER"], size=1)
        self.addCleanup(self.cluster.close)
        (node,) = self.cluster.nodes
        poll("level 4", lambda: "the cluster has feature level 4" in node.log.read_text())
        self.q = self.connect(f"quorate://{node.address}")
