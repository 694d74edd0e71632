"""A cluster or a queue that is full refuses work clearly, and repeats none."""

import os
import signal
import uuid
from typing import Any
from unittest import mock

from celery.exceptions import Ignore
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

import quorate
from nodes import PATIENCE, Cluster, poll
from quorate._protocol.request import Request, Resend

from ..support import server
from .support import Site, SiteTest


class FullTest(SiteTest):
    @classmethod
    def setUpClass(cls):
        cluster = Cluster(server(), size=1)
        cls.addClassCleanup(cluster.close)
        (node,) = cluster.nodes
        node.signal(signal.SIGKILL)
        node.command = [*node.command, "--store-max-memory=1m"]
        node.start()
        cluster.wait_until_ready()
        cls.url = f"quorate://{node.address}"

    def fill(self, site):
        """Leaves no room for any key. Returns the function that makes room again."""
        site.client.set("filler", "")
        for power in reversed(range(21)):
            try:
                site.client.call("APPEND", "filler", "x" * (1 << power))
            except quorate.RefusedError as error:
                self.assertEqual(error.code, "OOM")
        self.addCleanup(site.client.delete, "filler")
        return lambda: site.client.delete("filler")

    def finish_part(self, site):
        site.app.backend.set_chord_size("group", 1)
        request = site.app.tasks["echo"].request.__class__(id="a", group="group", chord=site.task("echo"))
        site.app.backend.on_chord_part_return(request, "SUCCESS", 1)
        return request

    def test_a_worker_waits_for_room_to_start_and_to_store_results(self):
        site = self.site(self.url)
        make_room = self.fill(site)
        worker = site.start_worker("full", "--concurrency=1", "--without-mingle")
        worker.wait_for_log("OOM")
        make_room()
        self.assertEqual(site.task("echo", 1).delay().get(PATIENCE), 1)

        # A part with `ignore_result` is only counted.
        site.app.backend.set_chord_size("group", 1)
        make_room = self.fill(site)
        callback = site.task("echo").set(task_id="callback")
        site.task("echo", 2).apply_async(group_id="group", chord=callback, ignore_result=True)
        worker.wait_for_log("cannot count a part")
        make_room()
        self.assertEqual(site.app.AsyncResult("callback").get(PATIENCE), [2])

    def test_earlier_states_make_room_for_a_result(self):
        site = self.site(self.url)
        for number in range(20):
            site.app.backend.store_result("task", number, "PROGRESS")
        self.fill(site)
        site.app.backend.store_result("task", 20, "PROGRESS")
        site.app.backend.mark_as_done("task", "x" * 1000)
        self.assertEqual(site.app.AsyncResult("task").result, "x" * 1000)

    def test_a_result_waits_for_room(self):
        site = self.site(self.url, result_backend_always_retry=True)
        make_room = self.fill(site)
        with mock.patch.object(site.app.backend, "_sleep", side_effect=lambda _: make_room()) as pause:
            site.app.backend.mark_as_done("task", 3)
        self.assertEqual((pause.call_count, site.app.AsyncResult("task").result), (1, 3))

    def test_a_result_does_not_wait_if_the_application_forbids_retries(self):
        site = self.site(self.url, result_backend_always_retry=False)
        self.fill(site)
        self.assertRaisesRegex(quorate.RefusedError, "OOM", site.app.backend.mark_as_done, "task", 3)

    def test_a_callback_is_sent_once_if_the_cluster_becomes_full_just_then(self):
        site = self.site(self.url)
        backend, send = site.app.backend, site.app.backend._call_back
        with mock.patch.object(backend, "_call_back", lambda *arguments: (send(*arguments), self.fill(site))):
            request = self.finish_part(site)
        site.client.delete("filler")
        backend.on_chord_part_return(request, "SUCCESS", 1)
        self.assertEqual(site.count("messages"), 1)

    def test_delay_raises_the_error_of_kombu(self):
        site = self.site(self.url)
        make_room = self.fill(site)
        self.assertRaisesRegex(OperationalError, "OOM", site.task("echo", 1).delay)
        make_room()
        site.client.configure_topic(site.prefix + "celery", max_length=1)
        site.task("echo", 2).delay()
        self.assertRaisesRegex(OperationalError, "QFULL", site.task("echo", 3).delay)

    def test_a_message_for_several_queues_is_not_sent_again_to_the_first(self):
        site, exchange = self.site(self.url), Exchange("news", type="topic")
        publish = site.client.publish

        def publish_once(*arguments, **options):
            if patched.call_count == 2:
                raise quorate.UnavailableError("its shard has no leader")
            publish(*arguments, **options)

        with Connection(site.url) as connection, mock.patch.object(site.client, "publish") as patched:
            patched.side_effect = publish_once
            queues = [Queue(name, exchange, "#") for name in "ab"]
            with self.assertRaisesRegex(OperationalError, "only the queues"):
                connection.Producer().publish(1, "key", exchange=exchange, declare=queues, retry=True)
        self.assertEqual(site.count("messages", "a") + site.count("messages", "b"), 1)

    def test_a_refused_subscription_is_restored_later(self):
        site, received = self.site(self.url), []
        queue = Queue("mine", Exchange("all", type="fanout"))
        with Connection(site.url) as connection, connection.Consumer(queue, on_message=received.append):
            subscriptions = connection.transport.subscriptions
            subscriptions._send([b"PUNSUBSCRIBE"], PATIENCE)
            # A node answers so only while half of its reserve is used.
            refused = Request([b"PSUBSCRIBE"], Resend.READ)
            refused.error = quorate.RefusedError("OOM the memory of this node is full", "OOM")
            with connection.transport.inbox.mutex:
                subscriptions._on_restored(refused)

            def probe():
                connection.Producer().publish("hello", exchange="all")
                return connection.transport.inbox.dispatch()

            poll("a broadcast", probe)
        self.assertEqual(received[0].payload, "hello")


class FinishedStatesTest(SiteTest):
    """The states of finished tasks give way to all other data."""

    STATES = tuple(f"{number}" * 8000 for number in range(5))

    def cluster(self, *flags: str, **options: Any) -> Cluster:
        cluster = Cluster(server(), "--store-max-memory=1m", *flags, size=1, **options)
        self.addCleanup(cluster.close)
        return cluster

    def secure_site(self, *rules: str, flags: tuple[str, ...] = (), shards: int = 1) -> Site:
        cluster = self.cluster(*flags, shards=shards, is_secure=True)
        password = os.urandom(16).hex()
        url = f"quorates://app:{password}@localhost:{cluster.nodes[0].port}/3"
        site = self.site(url, f"&ca_file={cluster.ca_file}")
        cluster.call("ACL", "SETUSER", "app", "on", f">{password}", f"~{site.prefix}celery-task-*", *rules)
        return site

    def report(self, site: Site, task_id: str) -> None:
        for state in self.STATES:
            site.app.backend.store_result(task_id, state, "PROGRESS")

    def run_task(self, site: Site) -> Any:
        task_id = str(uuid.uuid4())
        site.app.backend.on_task_call(None, task_id)
        self.report(site, task_id)
        site.app.backend.mark_as_done(task_id, "done")
        return site.app.AsyncResult(task_id)

    def states_of(self, result: Any) -> list[str]:
        messages: list[Any] = []
        result.get(PATIENCE, on_message=messages.append)
        return [message["result"] for message in messages]

    def test_they_neither_evict_results_nor_cause_refusals(self) -> None:
        for eviction, shards in (("none", 1), ("lru", 1), ("lru", 4)):
            with self.subTest(eviction=eviction, shards=shards), self.assertNoLogs("quorate", "WARNING"):
                flags = (f"--store-eviction={eviction}",)
                site = self.secure_site("+@all", "-@queue", flags=flags, shards=shards)
                self.assertEqual(self.states_of(self.run_task(site)), [*self.STATES, "done"])
                (log,) = site.client.scan(f"{site.prefix}celery-task-states-*")
                self.assertTrue(0 < site.client.ttl(log) <= 60)
                # A key that was just read is cached, and LRU spares it. Nobody reads these.
                earlier = [site.app.backend.get_key_for_task(f"earlier{number}") for number in range(20)]
                for key in earlier:
                    site.client.set(key, "done")
                results = [self.run_task(site) for _ in range(45)]
                self.assertEqual([result.result for result in results], ["done"] * 45)
                self.assertEqual(site.client.get_many(earlier), [b"done"] * 20)

    def test_they_give_way_if_a_task_stores_no_result(self) -> None:
        cluster = self.cluster()
        site = self.site(f"quorate://{cluster.nodes[0].address}")

        @site.app.task(bind=True, shared=False)
        def ignored(task: Any) -> None:
            self.report(site, task.request.id)
            raise Ignore

        for _ in range(8):
            ignored.apply()
        self.assertTrue(site.client.set("other", bytes(900_000)))

    def test_a_state_that_arrives_during_the_release_is_kept(self) -> None:
        site = self.site()
        backend, read = site.app.backend, site.client.get_versioned

        def read_before_retry(name: bytes) -> Any:
            stored = read(name)
            backend.store_result("task", "again", "PROGRESS")
            return stored

        backend.on_task_call(None, "task")
        self.report(site, "task")
        with mock.patch.object(site.client, "get_versioned", read_before_retry):
            backend.mark_as_failure("task", ValueError())
        backend.mark_as_done("task", "done")
        self.assertEqual(self.states_of(site.app.AsyncResult("task")), [*self.STATES, "again", "done"])

    def test_a_worker_that_may_not_read_them_still_stores_them(self) -> None:
        site = self.secure_site("+@all", "-getv")
        with self.assertLogs("quorate", "WARNING"):
            self.assertEqual([self.run_task(site).result for _ in range(2)], ["done"] * 2)
        self.assertEqual(len(list(site.client.scan(f"{site.prefix}celery-task-states-*"))), 2)
