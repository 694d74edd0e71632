"""What an application sees while the cluster is away, and after its keys are deleted."""

import contextlib
import fcntl
import signal
import tempfile
import threading
from unittest import mock

from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

import quorate
from nodes import PATIENCE, Cluster, poll
from quorate._io.transport import Transport

from ..support import server
from .support import SiteTest


class TimeLimitTest(SiteTest):
    @contextlib.contextmanager
    def failing_once(self):
        """Adds the limits of the failed calls, because a busy machine stretches their times."""
        send, failed = Transport.send, []
        caller = threading.current_thread()

        async def counted(transport, request, timeout):
            try:
                return await send(transport, request, timeout)
            except quorate.Error:
                if threading.current_thread() is caller:
                    failed.append(timeout)
                raise

        with mock.patch.object(Transport, "send", counted), self.assertRaises(OperationalError):
            yield
        self.assertLessEqual(sum(failed), 1, failed)

    def check(self, stop):
        cluster = Cluster(server())
        self.addCleanup(cluster.close)
        used, new = (self.site(f"quorate://{cluster.nodes[0].address}", "&timeout=1") for _ in range(2))

        def is_sent():
            with contextlib.suppress(OperationalError):
                return [used.task("echo", 1).apply_async(queue=queue) for queue in ("celery", "feeds")]

        poll("the first tasks", is_sent)
        stop(cluster.nodes)
        for site, queue in ((used, "celery"), (used, "feeds"), (used, "other"), (new, "celery")):
            with self.subTest(queue=queue, is_new=site is new), self.failing_once():
                site.task("echo", 1).apply_async(queue=queue)

    def test_delay_has_one_time_limit_without_a_majority(self):
        self.check(lambda nodes: [node.signal(signal.SIGKILL) for node in nodes[1:]])

    def test_delay_has_one_time_limit_with_hanging_nodes(self):
        self.check(lambda nodes: [node.signal(signal.SIGSTOP) for node in nodes])


class EndOfTaskTest(SiteTest):
    def test_results_and_chains_outlast_an_outage_but_a_reader_does_not_wait(self):
        cluster = Cluster(server(), size=1)
        self.addCleanup(cluster.close)
        (node,) = cluster.nodes
        site = self.site(f"quorate://{node.address}", "&timeout=1")
        worker = site.start_worker("patient", "--concurrency=2", "--without-mingle")
        with tempfile.NamedTemporaryFile() as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            single = site.task("block", gate.name).delay()
            chained = (site.task("block", gate.name) | site.task("echo")).delay()
            site.wait_for_runs("block", 2)
            site.wait_for_count("messages", 0)
            node.signal(signal.SIGKILL)
            fcntl.flock(gate, fcntl.LOCK_UN)
            poll("three attempts to store", lambda: worker.log().count("cannot store the state") >= 3)
            self.assertRaises(quorate.UnavailableError, lambda: single.state)
            node.start()
            self.assertEqual((single.get(PATIENCE), chained.get(PATIENCE)), (None, None))
        self.assertEqual(len(site.runs("block")), 2)


class LostBindingsTest(SiteTest):
    def setUp(self):
        self.here = self.site()
        # Connections with different options share nothing, like those of different processes.
        self.first, self.second = (Connection(f"{self.here.url}&lease={lease}") for lease in (31, 32))
        self.addCleanup(self.first.close)
        self.addCleanup(self.second.close)
        self.a, self.b = (Queue(name, Exchange("news", type="topic"), "#") for name in "ab")

    def publish(self, connection, *declare):
        connection.Producer().publish(1, exchange="news", routing_key="key", declare=declare)

    def test_a_task_through_a_named_exchange_is_stored(self):
        for _ in range(2):
            self.here.task("echo", 1).apply_async(queue="feeds", routing_key="feed.x")
            self.here.client.call("FLUSHALL")
        self.assertEqual(self.here.count("ready", "feeds"), 2)

    def test_a_task_that_reaches_no_queue_is_refused(self):
        with self.assertRaisesRegex(OperationalError, "'nowhere' has no queue"):
            self.here.task("echo", 1).apply_async(exchange="nowhere", routing_key="key", declare=[])

    def test_a_publisher_completes_what_another_has_stored_anew(self):
        self.publish(self.first, self.a)
        self.here.client.call("FLUSHALL")
        self.publish(self.second, self.b)
        self.publish(self.first, self.a)
        self.assertEqual([self.here.count("ready", name) for name in "ab"], [2, 2])

    def test_what_was_removed_on_purpose_does_not_return(self):
        self.publish(self.first, self.a, self.b)
        self.a(self.second).unbind_from(self.a.exchange, "#")
        self.publish(self.first)
        self.a.exchange(self.second).delete()
        self.publish(self.first)
        self.assertEqual([self.here.count("ready", name) for name in "ab"], [1, 2])

    def test_a_consumer_restores_its_binding_for_new_publishers(self):
        received = []
        with self.first.Consumer([self.a], on_message=received.append):
            self.here.client.call("FLUSHALL")
            poll("the binding", lambda: self.here.client.exists(f"{self.here.prefix}celery-exchange-news"))
            self.publish(self.second)
            self.first.drain_events(timeout=PATIENCE)
        self.assertEqual(len(received), 1)
