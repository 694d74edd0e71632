"""Results that commit without a slot, and a full node."""

import contextlib
import os

from nodes import PATIENCE, Cluster, ReplyError, poll
from proxy import RefusingProxy

from .stage import Stage


class Results(Stage):
    def delay_commits(self, marker: str = "RESULT") -> RefusingProxy:
        """A client repeats a request after BUSY, so its commit stays pending."""
        return self.use_proxy(RefusingProxy, marker, "BUSY", "too many requests")

    def test_pending_results_are_bounded_in_number(self) -> None:
        (topic,) = self.topics(1)
        self.submit(topic, "pass", count=300)
        proxy = self.delay_commits()
        app = self.start(topic)
        # The last of these jobs keeps the slot, so prefetched ones return.
        app.wait_for("ended", 257)
        self.until(topic, unacknowledged=257, waiting=0)
        self.assertEqual(len(app.events("began")), 257)
        proxy.is_refusing = False
        self.until_done(topic)
        self.assertEqual(len(app.wait_for("began", 300)), 300)

    def test_pending_results_are_bounded_in_bytes(self) -> None:
        topic, other = self.topics(2)
        self.submit(topic, "large 1500000", count=5)
        proxy = self.delay_commits()
        app = self.start(topic, other)
        app.wait_for("ended", 3)
        self.until(other, waiting=0)
        self.assertEqual(len(app.events("began")), 3)
        proxy.is_refusing = False
        self.until_done(topic)

    def test_a_job_with_a_transaction_a_lock_or_a_failure_keeps_its_slot(self) -> None:
        *topics, name, other = self.topics(5, "{one}")
        proxy = self.delay_commits()
        self.start_idle(*topics, other, concurrency=3)
        for topic, body in zip(topics, [f"write {name}", f"lock {name}", "flaky"], strict=True):
            self.submit(topic, body)
        self.until(other, waiting=0)
        proxy.is_refusing = False
        self.until_done(*topics)

    def test_a_job_on_its_last_attempt_keeps_its_slot_and_survives_a_crash_of_the_next(self) -> None:
        topic, other = self.topics(2)
        self.cluster.call("QSET", topic, "MAXDELIVER", 1)
        proxy = self.delay_commits()
        app = self.start_idle(topic, other)
        self.submit(topic, "pass")
        app.wait_for("ended")
        self.until(other, waiting=0)
        self.submit(other, "crash")
        proxy.is_refusing = False
        self.assertEqual(app.process.wait(PATIENCE), 9)
        self.until_done(topic)

    def test_a_pending_result_is_renewed_and_waits_behind_no_handler(self) -> None:
        quick, slow = self.topics(2)
        proxy = self.delay_commits()
        app = self.start_idle({"topic": quick, "lease_ms": 2000}, slow)
        self.submit(quick, "pass")
        app.wait_for("ended")
        self.submit(slow, "gate never")
        app.wait_for("began", topic=slow)
        self.let_time_pass(2500)
        self.assertEqual((self.count(quick, "unacknowledged"), self.failures(quick)), (1, [0]))
        proxy.is_refusing = False
        self.until_done(quick)

    def test_a_stop_without_a_grace_settles_pending_results(self) -> None:
        topic, other = self.topics(2)
        proxy = self.delay_commits()
        app = self.start_idle(topic, other, grace_ms=1)
        self.submit(topic, "pass", count=3)
        self.submit(topic, "gate never")
        app.wait_for("began", 4)
        app.process.terminate()
        self.until(topic, ready=1)
        proxy.is_refusing = False
        self.assertIsNone(app.exit_error())
        self.assertEqual((self.cluster.bodies(topic), self.failures(topic)), (['"gate never"'], [0]))

    def test_a_commit_without_room_costs_no_other_job(self) -> None:
        (topic,) = self.topics(1)
        proxy = self.use_proxy(RefusingProxy, "pass refused", "OOM", "the node is out of memory")
        self.submit(topic, "pass refused")
        self.submit(topic, "pass", count=20)
        app = self.start(topic)
        self.until(topic, messages=1)
        poll("a repetition", lambda: proxy.refusals > 1)
        proxy.is_refusing = False
        self.until_done(topic)
        self.assertEqual([it["failures"] for it in app.wait_for("began", 21)], [0] * 21)

    def test_a_full_node_drains(self) -> None:
        self.cluster = Cluster(os.environ["QUORATE_SERVER"], "--max-memory=64m", size=1)
        self.addCleanup(self.cluster.close)
        (node,) = self.cluster.nodes
        self.login, self.address = "", node.address
        *topics, new = self.topics(4)
        self.assertIsNone(self.start(*topics, until_empty=True).exit_error())
        for topic in topics:
            self.submit(topic, "large 100", count=100)

        def add_key(size: int) -> None:
            """A full node would still replace the value of a key."""
            node.call("SET", os.urandom(8).hex(), "x" * size)

        def is_full() -> bool:
            for size in (50_000, 1000):
                with contextlib.suppress(ReplyError):
                    while True:
                        add_key(size)
            try:
                add_key(1)
            except ReplyError as error:
                return str(error).startswith("OOM")
            return False

        poll("a full node", is_full)
        app = self.start(new, *topics, concurrency=4)
        app.until_health(alive=True, ready=True)
        self.until_done(*topics)
        self.assertEqual([it["failures"] for it in app.wait_for("began", 300)], [0] * 300)
