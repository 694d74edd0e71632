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

    def test_drill_a_handler_hangs_with_a_lock(self) -> None:
        # This app has a long line that moves. It runs beside the drill, as both take over 10 s.
        orders, idle, mails, stock = self.topics(4, "{two}")
        self.submit(orders, f"client {mails} ; hold {stock} nap 1600", count=9)
        self.start(orders, idle, concurrency=8)

        sick, healthy, lock = self.topics(3, "{one}")
        app = self.start(sick, healthy, concurrency=3)
        job = self.submit(sick, f"hold {lock} gate go")
        (holder,) = poll("a holder", lambda: fields(self.cluster.call("LOCKINFO", lock))["holders"])
        self.submit(sick, f"lock {lock}", count=30)
        self.until_lock(lock, "waiting", 2)
        self.check_goes_on(healthy)
        self.assertRegex(fields(holder)["owner"], f"^{self.user}/job-{job}-[0-9a-f]{{32}}$")
        self.assertEqual((len(app.events("began", topic=sick)), self.failures(sick)), (3, [0] * 31))
        problem = self.first_problem("stuck_lock", sick)
        self.assertEqual(problem["job"], {"topic": sick, "id": job})
        self.assertRegex(problem["text"], f"the lock .{re.escape(lock)}.*{_name_of(app)}")

        # The lent slots stay busy, so all waiters must pass through the slot of the holder.
        self.submit(healthy, "gate never", count=2)
        app.wait_for("began", 2, body="gate never")
        app.send("open go")
        self.until_done(sick, orders)
        self.assertEqual((len(app.wait_for("began", 31, topic=sick)), app.events("log")), (31, []))
        self.assertEqual(self.cluster.call("GET", mails), "9")

    def test_drill_jobs_return_from_a_lock_that_no_job_holds(self) -> None:
        sick, healthy, lock = self.topics(3, "{one}")
        self.hold(lock, "script")
        self.submit(sick, f"lock {lock}", count=20)
        self.start(sick, healthy, defaults={"lock_wait_ms": 200})
        self.check_goes_on(healthy)
        self.assertIn(f'"{lock}", which "script"', self.first_problem("stuck_lock", sick)["text"])

    def test_drill_a_handler_hangs_at_its_own_concurrency(self) -> None:
        sick, healthy = self.topics(2)
        job = self.submit(sick, "gate never")
        self.submit(sick, "pass", count=20)
        self.start({"topic": sick, "concurrency": 1}, healthy, concurrency=4)
        self.check_goes_on(healthy)
        self.first_problem("late_jobs", sick)
        poll("the job", lambda: self.first_problem("late_jobs", sick)["job"] == {"topic": sick, "id": job})

    def test_drill_a_killed_worker_leaves_its_lock(self) -> None:
        sick, lock = self.topics(2, "{one}")
        task = {"topic": sick, "lease_ms": 600_000}
        job = self.submit(sick, f"hold {lock} gate never")
        killed = self.start(task)
        self.until_lock(lock, "holding", 1)
        killed.kill()
        self.until(sick, unacknowledged=0)
        self.submit(sick, "pass", count=5)
        app = self.start(task)
        problem = self.first_problem("stuck_lock", sick)
        self.assertEqual(problem["job"], {"topic": sick, "id": job})
        self.assertNotIn(_name_of(app), problem["text"])

    def test_drill_a_job_leaves_a_message_unread(self) -> None:
        orders, healthy = self.topics(2)
        job = self.submit(orders, "pass")
        self.cluster.call("QSIGNAL", orders, job, "late", 'json:"hello"', "INBOX")
        self.submit(orders, "reject")
        self.start(orders, healthy)
        self.check_goes_on(healthy)
        self.until(f"{orders}.dlq", messages=2)
        self.assertRegex(self.first_problem("unread_messages", orders)["text"], "^1 dead letter with")
        _, others = self.cluster.problems(self.cluster.nodes[0], self.login)
        self.assertRegex(others["text"], "^1 dead letter in")

    def check_one_job_crashes(self, sick: str, slow: str, *quick: str) -> None:
        job = self.submit(sick, "crash")
        self.submit(slow, "nap 2000")
        for topic in quick:
            self.submit(topic, "nap 150", count=2)
        self.assertLessEqual(self.restart_until_empty(sick, slow, *quick, concurrency=4), 4)
        self.assertEqual(self.cluster.bodies(f"{sick}.dlq"), ['"crash"'])
        self.until_done(slow, *quick)
        self.assertEqual(self.first_problem("crashes", sick)["job"], {"topic": sick, "id": job})

    def test_drill_one_job_crashes_its_process_with_one_shard(self) -> None:
        self.check_one_job_crashes(*self.topics(3, "{one}"))

    def test_drill_one_job_crashes_its_process_with_several_shards(self) -> None:
        self.check_one_job_crashes(*self.topics_in_different_shards(3))

    def test_drill_each_job_of_one_task_crashes_its_process(self) -> None:
        sick, healthy = self.topics_in_different_shards(2)
        self.submit(sick, "crash", count=200)
        self.submit(healthy, "nap 150", count=5)
        self.assertLessEqual(self.restart_until_empty(healthy, others=[sick], concurrency=4), 10)
        self.until_done(healthy)
        self.first_problem("crashes", sick)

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
