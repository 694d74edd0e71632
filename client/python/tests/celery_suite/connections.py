"""URLs, and the transport as plain kombu uses it. These tests need no worker."""

import gc
import os
import pickle
import subprocess
import sys
import weakref
from datetime import UTC, datetime, timedelta
from unittest import mock

from celery import Celery, group
from celery.exceptions import TimeoutError as ResultTimeoutError
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

import quorate
from nodes import PATIENCE, fields, free_port, poll
from quorate._messages import Source

from ..support import shared_node
from .support import PACKAGE, SiteTest


class UrlTest(SiteTest):
    def test_the_package_alone_does_not_import_celery(self):
        program = "import sys, quorate; sys.exit('celery' in sys.modules or 'kombu' in sys.modules)"
        self.assertEqual(subprocess.run([sys.executable, "-c", program], cwd=PACKAGE).returncode, 0)

    def test_both_forms_of_a_list_pass_a_dead_node(self):
        dead, alive = f"127.0.0.1:{free_port()}", shared_node().nodes[0].address
        for url in (f"quorate://{dead},{alive}/0", f"quorate://{dead}/;quorate://{alive}"):
            site = self.site(url)
            site.task("add", 1, 2).apply_async(task_id="sent")
            site.app.backend.mark_as_done("sent", 3)
            self.assertEqual((site.count("ready"), site.app.AsyncResult("sent").get(PATIENCE)), (1, 3))

    def test_wrong_urls_name_their_fault_and_no_password(self):
        for rest, fault in (
            ("?visibility_timeout=1", "unknown option"),
            ("?prefix=a&prefer=secret", "prefer must be leader or first"),
            ("?lease=soon", "lease must be"),
            ("?timeout=nan", "timeout must be"),
            (":99999", "port"),
            ("/16", "from /0 to /15"),
            ("/1;quorate://127.0.0.1/2", "different databases"),
            ("/jobs", "no path"),
        ):
            with self.assertRaisesRegex(quorate.UsageError, fault) as caught:
                Connection(f"quorate://me:secret@127.0.0.1{rest}").connect()
            self.assertNotIn("secret", str(caught.exception))
        with self.assertRaisesRegex(quorate.UsageError, "quorates://"):
            Connection("quorate://127.0.0.1", ssl=True).connect()

    def test_the_backend_refuses_a_password_that_celery_would_show(self):
        for password in ("secret/x", "secret?x", "secret#x"):
            with self.assertRaisesRegex(quorate.UsageError, "%2F") as caught:
                self.site(f"quorate://me:{password}@127.0.0.1:{free_port()}").app.backend.as_uri()
            self.assertNotIn("secret", str(caught.exception))

    def test_the_login_can_be_given_in_the_settings_of_django(self):
        node = shared_node(is_secure=True)
        user, password = node.add_user("django", "django:").rstrip("@").split(":")
        url = f"quorates://localhost:{node.nodes[0].port}?prefix=django:&ca_file={node.ca_file}"
        app = Celery(set_as_current=False)
        settings = {"CELERY_BROKER_URL": url, "CELERY_BROKER_USER": user, "CELERY_BROKER_PASSWORD": password}
        app.config_from_object(settings, namespace="CELERY")
        app.send_task("any")
        self.assertEqual(fields(node.call("QINFO", "django:celery"))["ready"], 1)
        self.assertNotIn(password, app.bugreport())

    def test_a_refused_login_is_not_retried(self):
        node = shared_node(is_secure=True)
        url = f"quorates://nobody:{'x' * 16}@localhost:{node.nodes[0].port}?ca_file={node.ca_file}"
        with self.assertRaises(quorate.AuthError):
            Connection(url).ensure_connection()

    def test_an_unreachable_cluster_raises_the_errors_of_celery(self):
        site = self.site(f"quorate://127.0.0.1:{free_port()}", broker_transport_options={"max_retries": 0})
        with self.assertRaisesRegex(OperationalError, "no node can be reached"):
            site.task("add", 1, 2).apply_async(retry=False)
        with self.assertRaisesRegex(ResultTimeoutError, "no node can be reached"):
            site.app.AsyncResult("any").get(timeout=0.1)

    def test_a_task_that_is_too_large_is_refused(self):
        with self.assertRaises(quorate.TooLargeError):
            self.site().task("echo", "x" * (7 << 20)).delay()

    def test_the_backend_can_be_pickled(self):
        backend = self.site().app.backend
        backend.mark_as_done("pickled", 7)
        self.assertEqual(pickle.loads(pickle.dumps(backend)).get_result("pickled"), 7)


class KombuTest(SiteTest):
    def setUp(self):
        self.here = self.site()
        self.connection = self.enter(Connection(self.here.url))
        self.received = []

    def enter(self, context):
        self.addCleanup(context.__exit__, None, None, None)
        return context.__enter__()

    def consume(self, *queues, **options):
        return self.enter(self.connection.Consumer(queues, on_message=self.received.append, **options))

    def drain(self):
        self.assertRaises(TimeoutError, self.connection.drain_events, timeout=0.01)

    def receive(self):
        self.connection.drain_events(timeout=PATIENCE)
        return self.received[-1]

    def test_busy_queues_take_turns_within_the_prefetch_count(self):
        for name in "aaabbb":
            self.connection.Producer().publish(name, routing_key=name)
        self.consume(Queue("a"), Queue("b"), Queue("idle"), prefetch_count=1)
        for _ in range(4):
            message = self.receive()
            self.drain()
            message.ack()
        self.assertEqual(sorted(message.payload for message in self.received), list("aabb"))

    def test_a_queue_with_a_delayed_task_is_not_deleted_as_empty(self):
        self.here.task("add", 1, 2).apply_async(countdown=600)
        Queue("celery")(self.connection).delete(if_empty=True)
        self.assertEqual(self.here.count("delayed"), 1)

    def test_queues_can_have_a_fixed_order(self):
        for strategy, expected in (("priority", "bbbbbaaaaa"), ("sorted", "aaaaabbbbb")):
            options = {"queue_order_strategy": strategy}
            self.connection, self.received = Connection(self.site().url, transport_options=options), []
            self.enter(self.connection)
            for name in "ab" * 5:
                self.connection.Producer().publish(name, routing_key=name)
            self.consume(Queue("b"), Queue("a"), Queue("idle"), prefetch_count=2)
            for _ in expected:
                self.receive().ack()
            self.assertEqual("".join(message.payload for message in self.received), expected)

    def fill(self, queue, priority, count):
        for _ in range(count):
            self.connection.Producer().publish(f"{queue}{priority}", routing_key=queue, priority=priority)

    def take(self, count):
        for _ in range(count):
            self.receive().ack()
        return [message.payload for message in self.received[-count:]]

    def test_priorities_count_across_queues(self):
        for strategy in ("round_robin", "priority", "sorted"):
            with self.subTest(strategy):
                options = {"queue_order_strategy": strategy}
                self.connection = self.enter(Connection(self.site().url, transport_options=options))
                self.fill("a", 9, 20)
                self.fill("b", 3, 10)
                self.consume(Queue("a"), Queue("b"), prefetch_count=2)
                self.assertEqual(self.take(12).count("b3"), 10)
                self.assertEqual(self.take(18), ["a9"] * 18)

    def test_an_urgent_message_passes_slow_tasks_of_another_queue(self):
        for backlog in (0, 3):
            with self.subTest(backlog=backlog):
                site = self.site()
                self.connection = self.enter(Connection(site.url))
                self.fill("a", 5, 20)
                self.fill("b", 9, backlog)
                self.consume(Queue("a"), Queue("b"), prefetch_count=1)
                self.assertEqual(self.take(4), ["a5"] * 4)
                self.fill("b", 0, 1)
                for _ in range(4):
                    if (message := self.receive()).payload == "b0":
                        break
                    site.wait_for_leases(1.2)
                    message.ack()
                self.assertEqual(message.payload, "b0")

    def test_a_blocked_consumer_returns_what_it_has_not_taken(self):
        for number in range(3):
            self.connection.Producer().publish(number, routing_key="celery")
        self.here.client.configure_topic(self.here.prefix + "celery", max_failures=1)
        self.consume(Queue("celery"), prefetch_count=3)
        self.receive()
        self.here.wait_for_count("ready", 2)
        self.assertEqual([self.receive().payload for _ in range(2)], [1, 2])

    def test_an_eta_beyond_the_longest_delay_waits_in_steps(self):
        eta = datetime.now(UTC) + timedelta(days=400)
        self.here.task("add", 1, 2).apply_async(eta=eta)
        (stored,) = self.here.client.call("PEEK", self.here.prefix + "celery")
        # This copy arrives as the original will after 30 days.
        self.here.client.publish(self.here.prefix + "celery", stored["body"])
        self.assertIsNone(Queue("celery")(self.connection).get())
        self.here.wait_for_count("delayed", 2)

    def test_foreign_messages_become_dead_letters(self):
        broken = (
            '{"body": "x", "headers": {}, "properties": {"delivery_info": {}, "body_encoding": "base64"}}'
        )
        self.here.client.publish_many(self.here.prefix + "celery", [b"\xff", "[]", "{}", "[" * 9999, broken])
        self.connection.Producer().publish("good", routing_key="celery", priority=9)
        self.consume(Queue("celery"))
        poll("a message", lambda: self.connection.drain_events(timeout=PATIENCE) or self.received)
        self.assertEqual(self.received[0].payload, "good")
        self.here.wait_for_count("messages", 5, "celery.dlq")

    def test_a_publisher_follows_the_bindings_of_others(self):
        exchange = Exchange("news", type="topic")
        queues = [Queue(key, exchange, key)(self.connection) for key in ("a.*", "#.b", "c")]
        for queue in queues:
            queue.declare()
        with Connection(self.here.url) as other:
            other.Producer().publish(1, exchange="news", routing_key="a.b")
            queues[0].unbind_from(exchange, "a.*")
            other.Producer().publish(2, exchange="news", routing_key="a.b")
        self.assertEqual([queue.queue_declare(passive=True).message_count for queue in queues], [1, 2, 0])

    def test_a_consumer_outlasts_the_deletion_of_its_queue(self):
        self.consume(Queue("celery"))
        poll("a waiting FETCH", lambda: self.drain() or self.here.count("waiting"))
        Queue("celery")(self.connection).delete()
        self.connection.Producer().publish("later", routing_key="celery")
        self.assertEqual(self.receive().payload, "later")

    def test_an_idle_consumer_waits_long_and_cancels_its_wait(self):
        with mock.patch.object(Source, "fetch", autospec=True, side_effect=Source.fetch) as fetch:
            consumer = self.consume(Queue("celery"))
            poll(
                "a FETCH that waits for minutes",
                lambda: self.drain() or fetch.call_args.args[3] > 2 * PATIENCE,
            )
        self.here.wait_for_count("waiting", 1)
        consumer.cancel()
        self.here.wait_for_count("waiting", 0)

    def test_a_consumer_without_the_right_gets_the_cause(self):
        cluster = shared_node(is_secure=True)
        login = cluster.add_user("confined", "mine:")
        url = f"quorates://{login}localhost:{cluster.nodes[0].port}?ca_file={cluster.ca_file}"
        with Connection(url) as connection, self.assertRaisesRegex(quorate.AuthError, "NOPERM"):
            connection.default_channel.basic_consume("foreign", False, print, "tag")
            connection.drain_events(timeout=PATIENCE)

    def test_a_closed_connection_is_freed(self):
        with Connection(self.here.url) as connection:
            Queue("celery")(connection).get()
            inbox = weakref.ref(connection.transport.inbox)
        poll("the inbox is freed", lambda: (gc.collect(), inbox())[1] is None)

    def test_a_forked_child_leaves_the_messages_of_its_parent(self):
        self.connection.Producer().publish("parent", routing_key="celery")
        self.consume(Queue("celery"), prefetch_count=1)
        self.receive()
        if (child := os.fork()) == 0:
            try:
                self.connection.Producer().publish("child", routing_key="celery")
                self.connection.close()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertEqual((self.here.count("unacknowledged"), self.here.count("ready")), (1, 1))


class GroupTest(SiteTest):
    def test_a_group_calls_back_and_keeps_its_results(self):
        site, calls = self.site(), []
        result = group([site.task("echo", number) for number in range(3)], app=site.app).delay()
        result.then(lambda *_: calls.append("group"))
        result[0].then(lambda _: calls.append("member"))
        site.app.backend.mark_as_done(result[0].id, 0)
        site.app.backend.mark_as_done(result[1].id, 1)
        site.app.backend.mark_as_failure(result[2].id, ValueError("on purpose"))
        for _ in range(2):
            self.assertEqual(repr(result.get(PATIENCE, propagate=False)), "[0, 1, ValueError('on purpose')]")
            self.assertEqual(sorted(calls), ["group", "member"])
            for member in result:
                site.client.delete(site.app.backend.get_key_for_task(member.id))
        self.assertRaises(ValueError, result.get, PATIENCE)


class ChordTest(SiteTest):
    def setUp(self):
        self.here = self.site()
        self.here.app.backend.set_chord_size("group", 2)

    def finish(self, task_id, index, value):
        request = self.here.app.tasks["echo"].request.__class__(
            id=task_id, group="group", group_index=index, chord=self.here.task("echo").set(task_id="callback")
        )
        self.here.app.backend.mark_as_done(task_id, value, request)

    def callbacks(self):
        with Connection(self.here.url) as connection:
            return [message.payload[0][0] for message in iter(Queue("celery")(connection).get, None)]

    def test_a_part_counts_once_even_with_another_result(self):
        self.finish("b", 1, "first")
        self.finish("b", 1, "second")
        self.assertEqual(self.callbacks(), [])
        for _ in range(2):
            self.finish("a", 0, "other")
        self.assertEqual(self.callbacks(), [["other", "first"]])
        self.assertEqual(len(list(self.here.client.scan(f"{self.here.prefix}celery-chord-*"))), 1)

    def test_a_frozen_chord_can_be_applied_again(self):
        for run in range(2):
            self.here.app.backend.apply_chord(("group", []), None)
            self.here.app.backend.set_chord_size("group", 1)
            self.finish("a", 0, run)
        self.assertEqual(self.callbacks(), [[0], [1]])

    def test_a_count_that_fails_is_reported(self):
        for key in ("added", "count"):
            self.here.client.set_fields(f"{self.here.prefix}celery-chord-{{group}}.{key}", {"a": 1})
        for call in (
            lambda: self.here.app.backend.add_to_chord("group", None),
            lambda: self.finish("a", 0, 1),
        ):
            self.assertRaisesRegex(quorate.RefusedError, "cannot count .*WRONGTYPE", call)

    def test_a_chord_with_too_many_parts_fails(self):
        self.here.client.set(f"{self.here.prefix}celery-chord-{{group}}.order", '[0, "a"]'.ljust(8 << 20))
        self.finish("a", 0, 1)
        self.finish("b", 1, 2)
        self.assertIn("split the chord", str(self.here.app.AsyncResult("callback").result))
        self.assertEqual(self.callbacks(), [])

    def test_a_repeated_part_sends_the_callback_that_a_dead_worker_has_not(self):
        backend = self.here.app.backend
        self.finish("a", 0, 1)
        self.assertTrue(
            backend._chord("group").add("b", 1, backend.encode({"status": "SUCCESS", "result": 2}))
        )
        self.finish("b", 1, 2)
        self.assertEqual(self.callbacks(), [[1, 2]])
