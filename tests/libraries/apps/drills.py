"""Each drill adds one cause to an app with healthy tasks, and checks them while it lasts.

The first problem in the cluster's list must name that cause.
"""

import re
import socket
from typing import Any

from nodes import fields, poll

from .process import AppProcess
from .stage import Stage


def _name_of(app: AppProcess) -> str:
    return f"{socket.gethostname()}:{app.process.pid}"


class Drills(Stage):
    def check_goes_on(self, *healthy: str) -> None:
        for topic in healthy:
            self.submit(topic, "pass", count=5)
        self.until_done(*healthy)

    def first_problem(self, kind: str, topic: str) -> dict[str, Any]:
        problem = self.cluster.first_problem(kind, self.cluster.nodes[0], self.login)
        self.assertEqual(problem["topics"][0], topic, problem)
        return problem

    def restart_until_empty(self, *topics: str, **plan: Any) -> int:
        """Returns how many processes have died."""
        apps: list[AppProcess] = [self.start(*topics, **plan)]

        def is_empty() -> bool:
            if apps[-1].process.poll() is not None:
                self.assertEqual(apps[-1].process.returncode, 9, apps[-1].all_events[-1:])
                apps.append(self.start(*topics, **plan))
            return not any(map(self.count, topics))

        poll("the end of all jobs", is_empty)
        return len(apps) - 1

    def test_drill_a_handler_hangs_with_a_lock(self) -> None:
        sick, healthy, lock = self.topics(3, "{one}")
        self.cluster.call("QSET", sick, "MAXDELIVER", 1)
        app = self.start(sick, healthy, defaults={"lock_wait_ms": 500}, concurrency=3)
        job = self.submit(sick, f"hold {lock} gate go")
        (holder,) = poll("a holder", lambda: fields(self.cluster.call("LOCKINFO", lock))["holders"])
        self.submit(sick, f"lock {lock}", count=30)
        app.wait_for("began", 3)
        self.check_goes_on(healthy)
        self.assertRegex(fields(holder)["owner"], f"^{self.user}/job-{job}-[0-9a-f]{{32}}$")

        poll("a reason for each waiter", lambda: sum(lock in (it or "") for it in self.reasons(sick)) == 30)
        # Only a job that has used its whole wait is logged.
        self.assertLess(len(app.events("log")), 15)
        self.assertIn(lock, app.wait_for("log", level="warning")[0]["text"])
        self.assertEqual(self.failures(sick), [0] * 31)
        problem = self.first_problem("stuck_lock", sick)
        self.assertEqual(problem["job"], {"topic": sick, "id": job})
        self.assertRegex(problem["text"], f"the lock .{re.escape(lock)}.*{_name_of(app)}")
        app.send("open go")
        self.until_done(sick)

    def test_drill_one_job_crashes_its_process(self) -> None:
        sick, healthy = self.topics(2, "{one}")
        job = self.submit(sick, "crash")
        self.submit(healthy, "nap 150", count=4)
        self.assertLessEqual(self.restart_until_empty(sick, healthy, max_crashes=3, concurrency=3), 4)
        self.assertEqual(self.cluster.bodies(f"{sick}.dlq"), ['"crash"'])
        self.until_done(healthy)
        self.assertEqual(self.first_problem("crashes", sick)["job"], {"topic": sick, "id": job})

    def test_drill_each_job_of_one_task_crashes_its_process(self) -> None:
        sick, healthy = topics = self.topics(2, "{one}")
        for topic in topics:
            self.cluster.call("QSET", topic, "MAXDELIVER", 3)
        self.submit(sick, "crash", count=4)
        self.submit(healthy, "nap 150", count=3)
        self.restart_until_empty(sick, healthy, max_crashes=3, concurrency=2)
        self.assertEqual(self.count(f"{sick}.dlq"), 4)
        self.until_done(healthy)
        self.assertIn("Pause this topic", self.first_problem("crashes", sick)["advice"])

    def test_drill_half_the_jobs_of_one_task_raise_an_error(self) -> None:
        sick, healthy = self.topics(2)
        self.cluster.call("QSET", sick, "BACKOFF", 3_600_000)
        for body in ["raise", "pass"] * 10:
            self.submit(sick, body)
        self.start(sick, healthy, concurrency=2).wait_for("began", body="raise")
        self.check_goes_on(healthy)
        self.until(sick, messages=10, delayed=10)
        self.assertTrue(all("a planned failure" in (it or "") for it in self.reasons(sick)))
        self.assertRegex(
            self.first_problem("failures", sick)["text"], r" 5\d % .*reason is .*a planned failure"
        )

    def test_drill_a_deploy_drops_a_handler(self) -> None:
        dropped, healthy = self.topics(2)
        old = self.start_idle(dropped, healthy)
        self.start(healthy)
        old.process.terminate()
        self.assertIsNone(old.exit_error())
        self.submit(dropped, "pass", count=3)
        self.check_goes_on(healthy)
        self.until(dropped, ready=3, waiting=0, consumers=0)
        self.assertEqual(self.failures(dropped), [0] * 3)
        self.assertEqual(self.first_problem("no_worker", dropped)["topics"], [dropped])

    def test_drill_a_slow_task_fills_all_slots(self) -> None:
        slow, healthy = self.topics(2)
        self.submit(slow, "nap 400", count=400)
        app = self.start(slow, healthy, concurrency=2)
        app.wait_for("began", 2)
        self.check_goes_on(healthy)
        self.assertGreater(self.count(slow), 300)
        self.assertIn(_name_of(app), self.first_problem("full_workers", slow)["text"])
        self.assertEqual({it["failures"] for it in app.events("began")}, {0})

    def test_a_busy_app_with_occasional_retries_has_no_problem(self) -> None:
        busy, other = self.topics(2)
        self.cluster.call("QSET", busy, "BACKOFF", 3_600_000)
        for body in [*["pass"] * 19, "raise"] * 10:
            self.submit(busy, body)
        self.start(busy, concurrency=2)
        self.until(busy, messages=10, delayed=10)
        app = self.start_idle(other, concurrency=2)
        self.submit(other, "gate go", count=5)
        app.wait_for("began", 2)
        self.assertEqual(self.cluster.problems(self.cluster.nodes[0], self.login), [])
