"""A job dies of a crash only if it has run alone, and nothing counts after an announced stop."""

from nodes import PATIENCE, poll

from .stage import Stage


class Crashes(Stage):
    def test_a_kill_during_the_grace_counts_against_no_job(self) -> None:
        topics = self.topics_in_different_shards(2)
        for topic in topics:
            self.cluster.call("QSET", topic, "MAXDELIVER", 1)
            self.submit(topic, "stuck never")
        app = self.start(*topics, concurrency=2)
        app.wait_for("began", 2)
        self.until_served(*topics)
        app.process.terminate()
        self.until_served()
        app.kill()
        for topic in topics:
            self.until(topic, unacknowledged=0)
            self.assertEqual(self.failures(topic), [0])

    def test_an_error_during_the_grace_is_no_failure_but_a_rejection_stays(self) -> None:
        topic, code = self.topics(2, "{one}")
        self.cluster.call("QSET", topic, "MAXDELIVER", 1)
        self.cluster.call("SET", code, f"client {code}:began ; gate go ; raise")
        for body in "gate go ; raise", f"step convert obey {code}", "gate go ; reject":
            self.submit(topic, body)
        app = self.start(topic, concurrency=3)
        app.wait_for("began", 3)
        poll("the start of the step", lambda: self.cluster.call("GET", f"{code}:began"))
        app.process.terminate()
        app.until_health(alive=True, ready=False)
        app.send("open go")
        self.assertIsNone(app.exit_error())
        self.assertEqual(self.failures(topic), [0, 0])
        self.assertEqual(self.cluster.bodies(f"{topic}.dlq"), ['"gate go ; reject"'])

    def test_with_few_attempts_only_the_job_that_crashes_the_process_dies(self) -> None:
        guilty, *others = topics = self.topics(5)
        self.submit(guilty, "crash")
        for topic in topics:
            self.cluster.call("QSET", topic, "MAXDELIVER", 3)
            self.submit(topic, "nap 150")
            self.submit(topic, "pass")
        self.restart_until_empty(*topics, concurrency=3)
        self.assertEqual(self.cluster.bodies(f"{guilty}.dlq"), ['"crash"'])
        self.until_done(*others)

    def test_a_job_in_the_line_of_a_lock_survives_the_crashes_of_another(self) -> None:
        sick, healthy = self.topics_in_different_shards(2)
        lock = f"{{{healthy}}}"
        self.cluster.call("ACL", "SETUSER", self.user, f"~{lock}")
        self.hold(lock)
        self.submit(healthy, f"lock {lock}")
        self.submit(sick, "nap 300 ; crash")
        self.assertLessEqual(self.restart_until_empty(sick, others=[healthy], concurrency=2), 4)
        self.assertEqual((self.count(f"{sick}.dlq"), self.count(healthy)), (1, 1))
        self.cluster.call("UNLOCK", lock, "OWNER", "other")
        self.start(healthy)
        self.until_done(healthy)

    def test_a_suspect_that_has_postponed_itself_alone_is_cleared(self) -> None:
        topic, code = self.topics(2, "{one}")

        def crash_twice() -> None:
            self.cluster.call("SET", code, "crash")
            for _ in range(2):
                self.assertEqual(self.start(topic).process.wait(PATIENCE), 9)
                self.until(topic, unacknowledged=0)

        job = self.submit(topic, f"obey {code}")
        crash_twice()
        self.cluster.call("SET", code, "postpone 3600000")
        app = self.start(topic)
        app.wait_for("ended")
        app.process.terminate()
        self.assertIsNone(app.exit_error())
        self.cluster.call("QRETRY", topic, job)
        crash_twice()
        self.assertEqual((self.count(topic), self.count(f"{topic}.dlq")), (1, 0))
