"""What applications use of Celery, with a prefork worker, TLS, four shards and a confined user."""

import os
import re
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

from celery import chord, group
from celery.exceptions import ChordError, TaskRevokedError

from nodes import PATIENCE, clean_environment, poll

from .. import REPOSITORY
from ..support import in_thread, shared_node
from .support import PACKAGE, Site, SiteTest, Worker, write_metadata


class FeatureTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cluster, cls.password = shared_node(is_secure=True), os.urandom(16).hex()
        url = f"quorates://shop:{cls.password}%2F%40@localhost:{cluster.nodes[0].port}"
        cls.site = Site(cls.addClassCleanup, url, f"&ca_file={cluster.ca_file}", result_expires=600)
        names = f"{cls.site.prefix}*"
        cluster.call("ACL", "SETUSER", "shop", "on", f">{cls.password}/@", f"~{names}", f"&{names}", "+@all")
        cls.app, cls.task = cls.site.app, staticmethod(cls.site.task)
        cls.app.set_current()
        cls.worker = cls.site.start_worker("features", "--concurrency=2", "--task-events")
        cls.worker.wait_for_log("ready.")

    def inspect(self):
        return self.app.control.inspect([self.worker.name], timeout=PATIENCE)

    def test_a_result_arrives_without_polling_and_expires(self):
        result, states = self.task("hold", "result").delay(), []
        waiting = in_thread(
            lambda: result.get(interval=3600, on_message=lambda m: states.append(m["status"]))
        )
        poll("the first state", lambda: states)
        self.site.open_gate("result")
        # A wait lasts 30 s at most, so a longer limit would not notice a lost wake-up.
        self.assertEqual((waiting.result(25), states), ("result", ["HOLDING", "SUCCESS"]))
        self.assertTrue(0 < self.site.client.ttl(self.app.backend.get_key_for_task(result.id)) <= 600)
        result.forget()
        self.assertEqual(self.app.AsyncResult(result.id).state, "PENDING")

    def test_a_failure_reaches_the_caller(self):
        with self.assertRaisesRegex(ValueError, "on purpose"):
            self.task("fail").delay().get(PATIENCE)

    def test_chains_and_groups(self):
        self.assertEqual((self.task("add", 1, 2) | self.task("add", 4)).delay().get(PATIENCE), 7)
        self.assertEqual(
            group(self.task("add", n, n) for n in range(20))().get(PATIENCE), list(range(0, 40, 2))
        )

    def test_the_wait_for_a_group_does_not_read_all_results_after_each_one(self):
        backend = Site(self.addCleanup).app.backend
        for order in (list, reversed):
            task_ids = [f"{order.__name__}{number}" for number in range(300)]
            unfinished, read = iter(order(task_ids)), backend._read

            def finish_and_read(pending, awaited, version, *rest, unfinished=unfinished, read=read):
                for task_id in () if version is None else unfinished:
                    backend.mark_as_done(task_id, task_id)
                    if task_id == awaited:
                        break
                return read(pending, awaited, version, *rest)

            with mock.patch.object(backend, "_read", side_effect=finish_and_read) as reads:
                results = {key: meta["result"] for key, meta in backend.get_many(task_ids, PATIENCE)}
            self.assertEqual(results, {task_id: task_id for task_id in task_ids})
            self.assertLess(reads.call_count, 60, "about 13 are usual")

    def test_a_group_may_have_more_bytes_than_one_reply(self):
        results = group(self.task("repeat", "x", 6 << 20) for _ in range(4))()
        poll("all results", lambda: self.site.client.call("EXISTS", *self.keys_of(results)) == 4)
        self.assertEqual(list(map(len, results.get(PATIENCE))), [6 << 20] * 4)

    def keys_of(self, results):
        return [self.app.backend.get_key_for_task(result.id) for result in results]

    def test_chords_of_all_shapes(self):
        def echo(*value):
            return self.task("echo", *value)

        for header, expected in (
            ([echo(n) for n in range(20)], list(range(20))),
            ((echo(n) for n in range(3)), [0, 1, 2]),
            ([], []),
            ([echo(1).set(ignore_result=True), echo(2)], [1, 2]),
            ([echo(1) | self.task("add", 1), chord([echo(3), echo(4)], echo())], [2, [3, 4]]),
            ([echo(1), echo(2) | group(echo(), self.task("add", 1))], [1, [2, 3]]),
            ([self.task("grow", 1), echo(5)], [1, 2, 5]),
            ([self.task("split", [1, 2]), self.task("retry_once", 0)], [[1, 2], 1]),
        ):
            with self.subTest(expected):
                values = chord(header, echo(), app=self.app).delay().get(PATIENCE)
                # A part that another one adds shares its place.
                self.assertEqual(sorted(values) if expected == [1, 2, 5] else values, expected)

    def test_a_failed_part_fails_its_chord(self):
        result = chord([self.task("echo", 1), self.task("fail")], self.task("note", "never")).delay()
        self.assertRaisesRegex(ValueError, "on purpose", result.get, PATIENCE)
        poll("the end of the chord", result.ready)
        self.assertIsInstance(result.result, ChordError)
        self.assertIn("on purpose", str(result.result))
        self.assertEqual(self.site.runs("never"), [])

    def test_countdowns_and_retries_wait_in_the_cluster(self):
        self.task("echo", 1).apply_async(countdown=3600, queue="other")
        self.task("retry_once", 3600).apply_async(queue="other")
        self.site.wait_for_count("delayed", 2, "other")
        self.assertEqual(self.inspect().scheduled(), {self.worker.name: []})
        self.site.wait_for_count("messages", 2, "other")
        self.assertIn("Purged 2 messages", self.site.command("purge", "--force", "--queues=other").stdout)
        begun = time.time()
        self.assertEqual(self.task("retry_once", 0.3).apply_async(countdown=0.3).get(PATIENCE), 1)
        self.assertGreater(time.time() - begun, 0.6)

    def test_routes_reach_their_queues(self):
        self.assertEqual(self.task("echo", 1).apply_async(queue="other").get(PATIENCE), 1)
        self.assertEqual(
            self.task("echo", 2).apply_async(exchange="news", routing_key="feed.a").get(PATIENCE), 2
        )
        self.assertEqual(self.task("echo", 3).apply_async(queue="everyone").get(PATIENCE), 3)

    def test_priorities_have_the_order_of_redis_in_a_queue_that_is_added_later(self):
        for priority in (None, 3, 9, 0, 200, 5):
            self.task("note", priority, "priorities").apply_async(queue="later", priority=priority)
        with self.app.connection() as connection:
            messages = iter(lambda: connection.default_channel.basic_get("later"), None)
            self.assertEqual([message.payload[0][0] for message in messages], [None, 0, 3, 5, 9, 200])
        self.app.control.add_consumer("later")
        self.site.wait_for_runs("priorities", 6)

    def test_inspect_works_and_shows_no_password(self):
        self.assertEqual(self.inspect().ping(), {self.worker.name: {"ok": "pong"}})
        status = self.site.command("inspect", "stats", f"--destination={self.worker.name}", "--timeout=60")
        self.assertIn("prefetch_count", status.stdout)
        shown = [status.stdout, self.inspect().conf(), self.inspect().report(), self.worker.log()]
        self.assertNotIn(self.password, str(shown))

    def test_revoke_stops_a_waiting_and_a_running_task(self):
        waiting = self.task("note", 1, "revoked").apply_async(queue="paused")
        running = self.task("hold", "terminated").delay()
        poll("the task runs", lambda: self.inspect().active()[self.worker.name])
        for result in (waiting, running):
            result.revoke(terminate=True, signal="KILL")
        poll("the revocation", lambda: waiting.id in self.inspect().revoked()[self.worker.name])
        self.app.control.add_consumer("paused")
        self.site.wait_for_count("messages", 0, "paused")
        for result in (waiting, running):
            self.assertRaises(TaskRevokedError, result.get, PATIENCE)
        self.assertEqual(self.site.runs("revoked"), [])

    def test_a_monitor_gets_events(self):
        seen = []

        def note(event):
            if event.get("uuid") == "watched":
                seen.append(event["type"])
                receiver.should_stop = event["type"] == "task-succeeded"

        with self.app.connection() as connection:
            receiver = self.app.events.Receiver(connection, handlers={"*": note})
            receiver.on_consume_ready = lambda *_, **__: self.task("add", 1, 2).apply_async(task_id="watched")
            in_thread(receiver.capture).result(PATIENCE)
        self.assertEqual(seen, ["task-received", "task-started", "task-succeeded"])

    def test_rejected_unknown_and_crashing_tasks_become_dead_letters(self):
        self.site.client.configure_topic(self.site.prefix + "feeds", max_failures=1)
        self.task("reject").apply_async(queue="feeds")
        self.app.send_task("unknown", queue="feeds")
        self.task("crash").apply_async(queue="feeds")
        self.task("unacknowledged").apply_async(queue="feeds")
        self.site.wait_for_count("messages", 4, "feeds.dlq")
        reasons = sorted(
            job.reason for job in self.site.client.jobs(self.site.prefix + "feeds", state="dead")
        )
        patterns = [
            "NotRegistered.*unknown",
            "ValueError: wrong\n.*in unack",
            "WorkerLostError",
            "on purpose$",
        ]
        for reason, pattern in zip(reasons, patterns, strict=True):
            self.assertRegex(reason, "(?s)^" + pattern)
        self.assertEqual(self.site.count("messages", "feeds"), 0)


class ManualTest(SiteTest):
    def test_the_example_works(self):
        page = (REPOSITORY / "docs" / "coding" / "celery.md").read_text()
        module, caller = re.findall(r"```python\n(.*?)```", page, re.DOTALL)[:2]
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        url = f"quorate://{shared_node().nodes[0].address}"
        Path(directory.name, "tasks.py").write_text(re.sub(r'quorate://[^"]+', url, module))
        write_metadata(directory.name)
        worker = Worker("manual", ["-A", "tasks", "worker", "--concurrency=1"], {}, directory.name)
        self.addCleanup(worker.close)
        output = subprocess.check_output(
            [sys.executable, "-c", caller],
            cwd=directory.name,
            env=clean_environment() | {"PYTHONPATH": str(PACKAGE)},
            text=True,
            timeout=PATIENCE,
        )
        self.assertEqual(output.splitlines(), re.findall(r"  # (.*)", caller))
