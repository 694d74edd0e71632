"""The start, the stop, health, crashes, schedules, the log, and `run_until_empty`."""

import contextlib
import http.client
import re
import socket

from nodes import PATIENCE, free_port, poll
from proxy import Proxy

from .stage import Stage


def status_of(port: int, path: str, method: str = "GET") -> int:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request(method, path)
        return connection.getresponse().status


class Life(Stage):
    def test_bad_input_fails_at_the_start_with_the_name_of_the_task(self) -> None:
        good, bad = self.topics(2)
        self.submit(good, "pass")
        for app in self.start(good, bad, bad), self.start(good, only=[good, bad]):
            self.assertIn(bad, app.exit_error())
        self.assertEqual(self.count(good, "ready"), 1)

    def test_a_stop_starts_no_job_and_lets_running_ones_finish(self) -> None:
        topics = self.topics(4)
        app = self.start_idle(*topics, concurrency=4, grace_ms=600_000)
        for topic in topics[:2]:
            self.submit(topic, "gate go")
        app.wait_for("began", 2)
        app.process.terminate()
        app.until_health(alive=True, ready=False)
        for topic in topics:
            self.submit(topic, "pass")
        app.send("open go")
        self.assertIsNone(app.exit_error())
        self.assertEqual([self.failures(topic) for topic in topics], [[0]] * 4)
        self.assertEqual((len(app.events("began")), app.events("log")), (2, []))

    def test_all_tasks_share_one_grace(self) -> None:
        # One after the other, their graces would outlast the test's patience.
        topics = self.topics(70)
        for topic in topics:
            self.submit(topic, "gate never")
        app = self.start(*topics, concurrency=70, grace_ms=1000)
        app.wait_for("began", 70)
        app.process.terminate()
        self.assertIsNone(app.exit_error())
        self.assertEqual([self.failures(topic) for topic in topics], [[0]] * 70)

    def test_the_error_of_one_task_ends_the_app(self) -> None:
        app = self.start(*self.topics(3), "forbidden")
        self.assertIn("forbidden", app.exit_error())

    def test_busy_handlers_and_an_outage_leave_the_app_alive(self) -> None:
        (topic,) = self.topics(1)
        proxy = self.use_proxy(Proxy)
        app = self.start_idle(topic)
        self.submit(topic, "gate go")
        app.wait_for("began")
        app.until_health(alive=True, ready=True)
        proxy.is_cut = True
        self.assertEqual(app.health(), (True, False))
        proxy.is_cut = False
        app.until_health(alive=True, ready=True)
        app.send("open go")
        self.until_done(topic)

    def test_probes_over_http(self) -> None:
        (topic,) = self.topics(1)
        proxy, port = self.use_proxy(Proxy), free_port()
        app = self.start_idle(topic, health_address=f"127.0.0.1:{port}")
        self.assertIn(str(port), self.start(topic, health_address=f"127.0.0.1:{port}").exit_error())
        self.submit(topic, "gate go")
        app.wait_for("began")
        with socket.create_connection(("127.0.0.1", port)):
            poll("readiness", lambda: status_of(port, "/readyz?verbose") == 200)
            proxy.is_cut = True
            self.assertEqual([status_of(port, path) for path in ("/livez", "/readyz", "/")], [200, 503, 404])
            # HAProxy checks with this method by default.
            self.assertEqual([status_of(port, path, "OPTIONS") for path in ("/livez", "/readyz")], [200, 503])

    def test_abandoned_handlers_have_one_bound(self) -> None:
        topics = self.topics(3)
        for topic in topics:
            self.cluster.call("QSET", topic, "MAXDELIVER", 1)
        app = self.start_idle(*({"topic": topic, "time_limit_ms": 100} for topic in topics), concurrency=8)
        for topic in topics[:2]:
            self.submit(topic, "stuck go", count=16)
            self.until(f"{topic}.dlq", messages=16)
        app.until_health(alive=True, ready=True)
        self.submit(topics[2], "stuck go")
        app.until_health(alive=False, ready=False)
        app.send("open go")
        app.until_health(alive=True, ready=True)

    def test_a_deploy_sets_and_removes_the_limits_of_crashes_and_dead_letters(self) -> None:
        topics = self.topics(2)

        def deploy(**settings: object) -> list[tuple[int, int]]:
            self.assertIsNone(self.start(*topics, until_empty=True, **settings).exit_error())
            return [(self.count(it, "maxcrashes"), self.count(f"{it}.dlq", "deadttl")) for it in topics]

        self.assertEqual(deploy(max_crashes=4, dead_ttl_ms=90_000), [(4, 90_000)] * 2)
        self.assertEqual(deploy(max_crashes=False, dead_ttl_ms=False), [(0, 0)] * 2)
        self.assertRegex(self.start(*topics, max_crashes=2).exit_error(), "MAXCRASHES.* 3 to 1000")

    def test_a_late_job_knows_its_scheduled_time(self) -> None:
        long, nightly = self.topics(2)
        app = self.start(long, {"topic": nightly, "every_ms": 200})
        self.submit(long, "gate go")
        self.assertIsNone(app.wait_for("began", topic=long)[0]["scheduled_at_ms"])
        earlier = len(app.events("began", topic=nightly))
        poll("three late jobs", lambda: self.count(nightly) >= 3)
        app.send("open go")
        late = app.wait_for("began", earlier + 3, topic=nightly)[earlier : earlier + 3]
        times_ms = {it["scheduled_at_ms"] for it in late}
        self.assertEqual([time_ms % 200 for time_ms in times_ms], [0, 0, 0])
        self.assertGreater(late[0]["at_ms"] - min(times_ms), 150)

    def test_a_job_that_dies_of_an_error_is_logged_once_and_fails_a_test(self) -> None:
        for body, is_error in ("retry", True), ("raise", True), ("twice", True), ("reject", False):
            with self.subTest(body):
                (topic,) = self.topics(1)
                self.cluster.call("QSET", topic, "MAXDELIVER", 1)
                self.submit(topic, body)
                app = self.start(topic, until_empty=True)
                self.assertEqual(app.exit_error() is not None, is_error)
                (record,) = app.events("log")
                self.assertEqual(record["level"], "error" if is_error else "warning")
                self.assertIn(topic, record["text"])
                self.assertEqual(self.count(f"{topic}.dlq"), 1)

    def test_the_log_tells_a_dead_letter_from_a_retry(self) -> None:
        (topic,) = self.topics(1)
        self.cluster.call("QSET", topic, "MAXDELIVER", 2, "BACKOFF", 1)
        self.submit(topic, "raise")
        records = self.start(topic).wait_for("log", 2)
        if self.language == "typescript":
            self.assertEqual([it["level"] for it in records], ["warning", "error"])
        else:
            self.assertEqual([bool(re.search("dead.letter", it["text"])) for it in records], [False, True])

    def test_a_test_fails_for_a_job_that_waits_for_its_retry(self) -> None:
        (topic,) = self.topics(1)
        self.submit(topic, "raise")
        self.assertIn("a planned failure", self.start(topic, until_empty=True).exit_error())

    def test_a_test_runs_children_and_follow_up_jobs_and_no_schedule(self) -> None:
        first, second, third, key = self.topics(4, "{one}")
        self.submit(third, f"spawn {second} follow {first} follow {third} spawn {first} client {key}")
        self.submit(second, "pass", "DELAY", 3_600_000)
        app = self.start({"topic": first, "every_ms": 10}, second, third, until_empty=True)
        self.assertIsNone(app.exit_error())
        self.assertEqual(self.cluster.call("GET", key), "1")
        self.assertEqual([self.count(topic) for topic in (first, second, third)], [0, 1, 0])
        self.assertEqual(app.events("began", body="pass"), [])

    def test_unique_merges_waiting_jobs_but_not_later_ones(self) -> None:
        changes, index = self.topics(2, "{one}")
        for _ in range(2):
            self.submit(changes, f"follow {index} pass 7", count=3)
            self.assertIsNone(self.start(changes, until_empty=True).exit_error())
            self.assertEqual(self.cluster.bodies(index), ['"pass 7"'])
            self.assertIsNone(self.start(index, until_empty=True).exit_error())
