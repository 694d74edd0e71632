"""What a worker reports if the reply to its commit is lost, and the repetition is refused."""

import queue

import quorate
from nodes import PATIENCE
from proxy import Proxy

from .support import NodeTest

REDELIVERY = "NACK {}@1 KEEP DELAY 0", "FETCH DETACHED"


class LosingProxy(Proxy):
    """Calls `before_commit` when the first commit is on its way, and loses the reply."""

    before_commit = None

    def _filter_requests(self, client, data):
        if b":count" in data and self.before_commit:
            self.before_commit()
            self.before_commit, self.replies_to_drop = None, 1
        return data


class LostCommitTest(NodeTest):
    def test_success_without_a_transaction_is_reported_after_the_acknowledgement(self):
        job_id, seen = self.q.publish(self.name, ""), queue.Queue()

        @self.q.worker(self.name)
        def worker(job):
            job.on_outcome(lambda error: seen.put((error, self.cluster.call("QGET", self.name, job_id))))

        self.start_worker(worker)
        self.assertEqual(seen.get(timeout=PATIENCE), (None, None))

    def outcome_after(self, *commands, has_history=True):
        """The commands arrive just before the commit. `{}` stands for the job's id."""
        call, topic = self.cluster.call, self.name
        if has_history:
            call("QSET", topic, "HISTORY", 100, 600_000)
        for group in ("default", "audit"):
            call("GROUPADD", topic, group)
        job = self.q.submit(topic, "")
        proxy = LosingProxy(self.cluster.nodes[0].port)
        self.addCleanup(proxy.close)
        outcomes = queue.Queue()

        def interfere():
            for command in commands:
                name, *options = command.format(job.id).split()
                call(name, topic, *options)

        def handle(job):
            job.on_outcome(outcomes.put)
            job.transaction.increment(f"{topic}:count")
            proxy.before_commit = interfere

        worker = self.connect(f"quorate://{proxy.address}").worker(topic)(handle)
        self.start_worker(worker)
        outcome = outcomes.get(timeout=PATIENCE)
        self.assertEqual((proxy.before_commit, proxy.replies_to_drop), (None, 0))
        self.assertEqual(self.q.get(f"{topic}:count"), None if outcome else b"1")
        return outcome

    def test_its_own_commit_is_a_success_whatever_other_groups_do(self):
        self.assertIsNone(self.outcome_after())

    def test_a_removed_job_is_lost(self):
        self.assertIsInstance(self.outcome_after("QREMOVE {}"), quorate.JobGoneError)

    def test_without_a_history_the_end_of_a_removed_job_is_unknown(self):
        self.assertIsInstance(self.outcome_after("QREMOVE {}", has_history=False), quorate.InDoubtError)

    def test_a_job_that_waits_again_is_lost(self):
        outcome = self.outcome_after(*REDELIVERY, "NACK {}@2 KEEP DELAY 600000")
        self.assertIsInstance(outcome, quorate.JobGoneError)

    def test_a_job_that_another_delivery_has_finished_is_lost(self):
        outcome = self.outcome_after(*REDELIVERY, "ACK {}@2")
        self.assertIsInstance(outcome, quorate.JobGoneError)
