"""What applications use of Celery, with a prefork worker, TLS, four shards and a confined user."""

import os
import re
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from datetime import timedelta
from pathlib import Path
from unittest import mock

from celery import chord, group
from celery.exceptions import ChordError, TaskRevokedError
from celery.exceptions import TimeoutError as ResultTimeoutError
from kombu import Queue

from nodes import PATIENCE, clean_environment, poll
from quorate.celery import Backend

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

    def test_on_message_gets_each_state_of_a_task(self):
        for task_id, is_late in ((None, False), (None, True), ("with{tag}", True)):
            result, messages = self.task("report", 100).apply_async(task_id=task_id), []
            if is_late:
                poll("the end of the task", self.app.AsyncResult(result.id).ready)
            result.get(PATIENCE, on_message=messages.append)
            self.assertEqual([message["result"] for message in messages], list(range(101)))

    def test_on_message_gets_each_state_of_a_group(self):
        results, messages = group(self.task("report", 100) for _ in range(4))(), []
        self.assertEqual(results.get(PATIENCE, on_message=messages.append), [100] * 4)
        for result in results:
            numbers = [message["result"] for message in messages if message["task_id"] == result.id]
            self.assertEqual(numbers, list(range(101)))

    def test_default_settings_cause_no_warning(self):
        self.inspect().ping()
        self.task("retry_once", 0).delay().get(PATIENCE)
        self.assertNotIn("with Quorate", self.worker.log())

    def test_a_late_retry_state_does_not_replace_the_result(self):
        backend = self.app.backend
        for owner, read in (backend, "get"), (backend._client, "get_versioned"):
            for log_ttl in 60, 0:
                task_id, original = f"overtaken {read} {log_ttl}", getattr(owner, read)

                def overtaken(key, original=original):
                    before = original(key)
                    backend.set(key, backend.encode({"status": "SUCCESS", "result": 1}))
                    return before

                with (
                    mock.patch.object(owner, read, overtaken),
                    mock.patch.object(backend, "_state_log_ttl", log_ttl),
                ):
                    backend.mark_as_retry(task_id, ValueError())
                self.assertEqual(self.app.AsyncResult(task_id).state, "SUCCESS", task_id)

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

    def test_a_revoked_task_with_a_late_eta_is_discarded_by_a_worker_that_has_missed_the_revoke(self):
        revoked, kept = (
            self.task("note", 1, name).apply_async(countdown=86_400, queue="reminders")
            for name in ("late and revoked", "late and kept")
        )
        self.app.control.revoke([revoked.id, "unknown"], destination=["celery@elsewhere"])
        self.assertEqual([self.site.count(field, "reminders") for field in ("ready", "delayed")], [1, 1])
        self.app.control.add_consumer("reminders")
        self.assertRaises(TaskRevokedError, revoked.get, PATIENCE)
        self.site.wait_for_count("messages", 1, "reminders")
        self.assertEqual((self.site.runs("late and revoked"), kept.state), ([], "PENDING"))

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


def report(result, states):
    for state in states:
        result.backend.store_result(result.id, state, "PROGRESS")


class StateTest(SiteTest):
    """The test reports in place of a worker, so that it decides when a caller reads."""

    def unread(self, result):
        messages = []
        self.assertRaises(ResultTimeoutError, result.get, 0.01, on_message=messages.append)
        return [message["result"] for message in messages]

    def logs(self, site):
        return list(site.client.scan(f"{site.prefix}celery-task-states-*"))

    def test_the_sender_gets_earlier_and_equal_states_and_continues_after_a_timeout(self):
        result = self.site(result_compression="gzip").task("echo", 1).delay()
        for states in ([1, 1, 2], [2, 2], [3, 1]):
            report(result, states)
            self.assertEqual(self.unread(result), states)

    def test_slow_waiters_get_all_from_the_present_state_on_in_their_own_database(self):
        site = self.site(f"quorate://{shared_node().nodes[0].address}/3")
        result, barrier = site.app.AsyncResult("task"), threading.Barrier(4, timeout=PATIENCE)

        def wait():
            def note(message):
                numbers.append(message["result"])
                if len(numbers) == 1:
                    barrier.wait()
                    barrier.wait()

            numbers = []
            site.app.AsyncResult("task").get(PATIENCE, on_message=note)
            return numbers

        report(result, ["earlier", 0])
        waiters = [in_thread(wait) for _ in range(3)]
        barrier.wait()
        Backend(site.app, site.url.replace("/3?", "/4?")).store_result("task", "foreign", "PROGRESS")
        report(result, range(1, 100))
        site.app.backend.mark_as_done("task", 100)
        barrier.wait()
        self.assertEqual([waiter.result(PATIENCE) for waiter in waiters], [list(range(101))] * 3)

    def test_a_state_without_a_log_entry_arrives_in_its_order(self):
        result = self.site().task("echo", 1).delay()
        for states in ([1, 2, "x" * 300_000], [3, 4]):
            report(result, states)
            self.assertEqual(self.unread(result), states)

    def test_users_with_narrow_rights(self):
        cluster, password = shared_node(is_secure=True), os.urandom(16).hex()
        for user, keys, commands, expected in (
            ("no-channels", "*", [], [1, 2, 3]),
            ("no-logs", "celery-task-meta-*", [], [3]),
            ("no-append", "*", ["-append"], [3]),
        ):
            with self.subTest(user):
                url = f"quorates://{user}:{password}@localhost:{cluster.nodes[0].port}"
                site = self.site(url, f"&ca_file={cluster.ca_file}")
                rights = [f"~{site.prefix}{keys}", "resetchannels", "+@all", *commands]
                cluster.call("ACL", "SETUSER", user, "on", f">{password}", *rights)
                result = site.app.AsyncResult("task")
                with (self.assertLogs if expected == [3] else self.assertNoLogs)("quorate", "WARNING"):
                    self.assertEqual(self.unread(result), [])
                    report(result, [1, 2, 3])
                self.assertEqual(self.unread(result), expected)
                result.forget()

    def test_a_user_without_getv_stores_a_retry_but_not_over_a_result(self):
        cluster, password = shared_node(is_secure=True), os.urandom(16).hex()
        url = f"quorates://no-getv:{password}@localhost:{cluster.nodes[0].port}"
        cluster.call("ACL", "SETUSER", "no-getv", "on", f">{password}", "~*", "+@all", "-getv")
        backend = self.site(url, f"&ca_file={cluster.ca_file}").app.backend
        for log_ttl in 60, 0:
            with mock.patch.object(backend, "_state_log_ttl", log_ttl):
                backend.mark_as_retry(f"task{log_ttl}", ValueError())
            self.assertEqual(backend.get_state(f"task{log_ttl}"), "RETRY")

        def finish_after_the_read(key, read=backend._client.get):
            stored = read(key)
            backend.set(key, backend.encode({"status": "SUCCESS", "result": 1}))
            return stored

        with mock.patch.object(backend._client, "get", finish_after_the_read):
            backend._set_unless_succeeded(backend.get_key_for_task("task0"), b"a late retry")
        self.assertEqual(backend.get_state("task0"), "SUCCESS")

    def test_a_log_is_cut_expires_and_is_forgotten(self):
        site = self.site()
        result = site.task("echo", 1).delay()
        for batch in range(8):
            states = [f"{batch}" * size for size in (1, 90_000, 700, 120_000)]
            report(result, states)
            self.assertEqual(self.unread(result), states)
        (name,) = self.logs(site)
        self.assertLessEqual(len(site.client.get(name)), 512 << 10)
        self.assertTrue(0 < site.client.ttl(name) <= 60)
        result.forget()
        self.assertEqual(self.logs(site), [])

    def test_a_process_deletes_its_older_logs(self):
        site = self.site(result_expires=600)
        for number in range(40):
            report(site.app.AsyncResult(f"task{number}"), ["x" * 200_000])
        self.assertIn(len(self.logs(site)), range(10, 23))

    def test_logs_can_be_switched_off(self):
        site = self.site(result_backend_transport_options={"state_log_expires": 0})
        result = site.task("echo", 1).delay()
        report(result, [1, 2])
        self.assertEqual((self.unread(result), self.logs(site)), ([2], []))

    def test_a_subclass_gets_each_state_in_set(self):
        class Subclass(Backend):
            set = mock.Mock()

        site = self.site()
        Subclass(site.app, site.url).mark_as_started("task")
        Subclass.set.assert_called_once()


class SettingTest(SiteTest):
    def assert_ttl(self, site, key, hours):
        self.assertTrue(site.client.exists(key))
        self.assertEqual(round(site.client.call("TTL", key) / 3600), hours)

    def test_failures_have_their_own_expiry(self):
        for setting, hours in ((None, 1), (7200, 2), ("7200", 2), (timedelta(hours=3), 3), (0, 0), (-1, 1)):
            site = self.site(result_expires="3600")
            site.app.conf.result_failure_expires = setting
            backend = site.app.backend
            backend.mark_as_failure("failed", ValueError())
            backend.mark_as_done("done", 1)
            self.assert_ttl(site, backend.get_key_for_task("failed"), hours)
            self.assert_ttl(site, backend.get_key_for_task("done"), 1)

    def test_chords_have_their_own_expiry(self):
        for hours, expected in ((1000, 1000), (0, 0), (1, 7 * 24)):
            site = self.site(result_chord_expires=hours * 3600)
            site.app.backend.set_chord_size("group", 2)
            self.assert_ttl(site, f"{site.prefix}celery-chord-{{group}}.size", expected)

    def test_the_shape_of_a_finished_chord_expires_with_its_results(self) -> None:
        for failure_expires, hours in ((None, 1), (7200, 2), (0, 7 * 24)):
            site = self.site(result_expires=3600, result_failure_expires=failure_expires)
            backend, callback = site.app.backend, site.task("echo")
            header = [site.app.GroupResult("inner", [site.app.AsyncResult("a")])]
            backend.apply_chord(("group", header), callback)
            backend.set_chord_size("group", 1)
            self.assert_ttl(site, backend.get_key_for_group("group"), 7 * 24)
            request = type(site.app.tasks["echo"].request)(id="a", group="group", chord=callback)
            backend.on_chord_part_return(request, "SUCCESS", 1)
            self.assert_ttl(site, backend.get_key_for_group("group"), hours)

    def test_compressed_and_plain_results_are_readable_with_either_setting(self):
        site, text = self.site(result_compression="gzip"), "x" * 100_000
        plain = Backend(self.site().app, site.url)
        site.app.backend.mark_as_done("compressed", text)
        plain.mark_as_done("plain", text)
        self.assertLess(len(site.client.get(plain.get_key_for_task("compressed"))), 1000)
        self.assertEqual(plain.get_result("compressed"), text)
        self.assertEqual(site.app.AsyncResult("plain").get(PATIENCE), text)

    def test_each_ignored_setting_warns_once_without_its_value(self):
        settings = {
            "redis_password": "secret",
            "redis_socket_timeout": 5,
            "result_compression": "unknown",
            "broker_port": 1,
            "broker_vhost": "shop",
            "broker_failover_strategy": "shuffle",
        }
        backend_options = {"retry_policy": {}, "result_chord_ordered": False}
        with self.assertLogs("quorate", "WARNING") as logs:
            for _ in range(2):
                site = self.site(
                    result_backend_transport_options=backend_options,
                    broker_transport_options={"visibility_timeout": 1, "queue_order_strategy": "sorted"},
                    **settings,
                )
                site.task("echo", 1).delay()
                with site.app.connection() as connection:
                    Queue("brief", expires=10)(connection).declare()
        names = [*settings, *backend_options, "visibility_timeout", "x-expires"]
        self.assertCountEqual([re.search(r"\w+[-_]\w+", line)[0] for line in logs.output], names)
        self.assertNotIn("secret", str(logs.output))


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
