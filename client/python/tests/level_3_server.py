"""The calls of level 4 with a node of version 0.3, which QUORATE_RELEASED_SERVER names, and with a
present node that is held at level 3.
"""

import os

import quorate
from nodes import PATIENCE, Cluster, poll

from .support import NodeTest, server


class ReleasedServerTest(NodeTest):
    def start_cluster(self) -> Cluster:
        return Cluster(os.environ["QUORATE_RELEASED_SERVER"], size=1)

    def setUp(self) -> None:
        self.cluster = self.start_cluster()
        self.addCleanup(self.cluster.close)
        (node,) = self.cluster.nodes
        poll("level 3", lambda: "the cluster has feature level 3" in node.log.read_text())
        self.url = f"quorate://{node.address}"
        self.q = self.connect(self.url, strict=True)

    def test_each_call_of_level_4_names_it_and_does_nothing(self) -> None:
        q, job = self.q, self.q.submit("jobs", "")
        removal = quorate.Transaction().remove_jobs("jobs", job.id, forget_id=True)
        for call in (
            lambda: q.commit(quorate.Transaction().set("key", 1)),
            lambda: q.publish_full("jobs", "", id="a"),
            lambda: q.configure_topic("jobs", on_expiry="dead"),
            lambda: q.remove_jobs("jobs", job.id, forget_id=True),
            lambda: q.publish("jobs", "", delay=31 * 86_400),
            lambda: job.cancel(forget_id=True),
            lambda: self.connect(self.url).commit(removal),
        ):
            self.assertRaisesRegex(quorate.RefusedError, "needs feature level 4", call)
        self.assertEqual((q.get("key"), [info.id for info in q.jobs("jobs")]), (None, [job.id]))

    def test_submit_with_an_id_works(self) -> None:
        first, second = (self.q.submit("jobs", "a", id="a", ttl=600) for _ in range(2))
        self.assertEqual((first.duplicate, second.duplicate, second.id), (None, None, first.id))
        self.connect(self.url).worker("jobs")(lambda job: job.body).run_until_empty()
        self.assertEqual(second.result(PATIENCE), b"a")

    def test_a_handler_delays_its_job_by_at_most_30_days(self) -> None:
        @self.connect(self.url).worker("jobs")
        def worker(_: quorate.Job) -> None:
            raise quorate.Postpone(400 * 86_400)

        job = self.q.submit("jobs", "")
        with self.assertLogs("quorate", "WARNING") as logs:
            worker.run_until_empty()
        self.assertRegex(logs.output[0], "only 30 days; a longer delay needs feature level 4")
        self.assertAlmostEqual(job.info().groups[0].due_in, 30 * 86_400, delta=PATIENCE)

    def test_a_strict_worker_takes_no_job(self) -> None:
        self.q.publish("jobs", "")
        worker = self.q.worker("jobs")(lambda job: None)
        self.assertRaisesRegex(quorate.RefusedError, "needs feature level 4", worker.run_until_empty)
        with self.assertLogs("quorate", "WARNING") as logs, worker.running():
            poll("a warning", lambda: logs.output)
        self.assertRegex(logs.output[0], "cannot take jobs yet: .*needs feature level 4")
        self.assertRegex(logs.output[0], "takes no job yet: .*needs feature level 4")
        self.assertEqual([message.attempt for message in self.q.fetch("jobs")], [1])


class HeldServerTest(ReleasedServerTest):
    def start_cluster(self) -> Cluster:
        return Cluster(server(), "--max-feature-level=3", size=1)
