"""Waiting for a lock, and the defaults of handlers."""

from nodes import poll

from .stage import Stage


class Locks(Stage):
    def test_a_wrong_lock_wait_fails_at_the_start_with_the_name_of_the_task(self) -> None:
        good, bad = self.topics(2)
        # In Go, 0 means the default. In Rust, a time cannot be negative.
        wrong = {"lock_wait_ms": 0 if self.language == "rust" else -5}
        own = self.start(good, {"topic": bad} | wrong)
        default = self.start({"topic": good, "lock_wait_ms": 100}, bad, defaults=wrong)
        for app in own, default:
            self.assertRegex(app.exit_error(), f"(?i){bad}.*lock_?wait")

    def test_a_handler_has_the_defaults_of_its_app_unless_it_has_its_own_options(self) -> None:
        plain, patient, lock = self.topics(3, "{one}")
        self.hold(lock)
        self.cluster.call("QSET", plain, "MAXDELIVER", 1)
        self.submit(patient, f"hold {lock} nap 400")
        self.submit(plain, "gate never")
        own = {"topic": patient, "time_limit_ms": 600_000, "lock_wait_ms": 600_000}
        app = self.start(plain, own, defaults={"time_limit_ms": 300, "lock_wait_ms": 1}, concurrency=2)
        self.until(f"{plain}.dlq", messages=1)
        self.cluster.call("UNLOCK", lock, "OWNER", "other")
        self.until_done(patient)
        self.assertEqual([it["attempt"] for it in app.wait_for("began", topic=patient)], [1])

    def test_a_busy_lock_returns_a_job_whatever_its_handler_catches_but_an_own_wait_stays(self) -> None:
        topic, lock = self.topics(2, "{one}")
        self.hold(lock)
        self.cluster.call("QSET", topic, "MAXDELIVER", 1)
        self.submit(topic, f"guarded {lock}")
        self.submit(topic, f"try {lock}")
        self.start(topic, defaults={"lock_wait_ms": 100})
        self.until(topic, messages=1, delayed=1)
        self.cluster.call("UNLOCK", lock, "OWNER", "other")
        self.until(topic, messages=0)
        self.assertEqual(self.cluster.bodies(f"{topic}.dlq"), [f'"try {lock}"'])

    def test_jobs_that_compete_for_a_lock_finish_once_and_in_the_order_of_their_keys(self) -> None:
        topic, lock, *keys = self.topics(8, "{one}")
        self.cluster.call("QSET", topic, "MAXDELIVER", 1)
        self.hold(lock)
        bodies = {key: [f"hold {lock} write {key} {number}" for number in range(3)] for key in keys}
        for key in keys:
            for body in bodies[key]:
                self.submit(topic, body, "KEY", key)
        app = self.start(topic, defaults={"lock_wait_ms": 100}, concurrency=3)
        app.wait_for("ended", len(keys))
        self.cluster.call("UNLOCK", lock, "OWNER", "other")
        self.until_done(topic)
        for key in keys:
            app.wait_for("began", body=bodies[key][-1])
            began = [it["body"] for it in app.events("began") if it["body"] in bodies[key]]
            self.assertEqual((began, self.cluster.call("GET", key)), (sorted(began), "3"))

    def test_lock_wait_counts_only_the_time_under_one_holder(self) -> None:
        topic, rivals, lock = self.topics(3, "{one}")
        self.submit(rivals, f"hold {lock} nap 200", count=600)
        self.start(rivals, concurrency=13)
        self.until_lock(lock, "waiting", 12)
        self.submit(topic, f"lock {lock}", count=2)
        app = self.start(topic, defaults={"lock_wait_ms": 1500}, concurrency=2)
        self.until_done(topic)
        self.assertGreater(self.count(rivals), 0)
        self.assertEqual((len(app.events("began")), app.events("log")), (2, []))

    def test_the_waiters_of_lock_wait_make_room_and_name_the_lock(self) -> None:
        sick, healthy, lock = self.topics(3, "{one}")
        self.cluster.call("QSET", sick, "MAXDELIVER", 1)
        self.hold(lock)
        self.submit(sick, f"lock {lock}", count=6)
        self.start(sick, healthy, defaults={"lock_wait_ms": 200}, concurrency=3).wait_for("began", 3)
        self.submit(healthy, "pass", count=5)
        self.until_done(healthy)
        poll("a reason for each waiter", lambda: sum(lock in (it or "") for it in self.reasons(sick)) == 6)
        self.assertEqual(self.failures(sick), [0] * 6)
        self.cluster.call("UNLOCK", lock, "OWNER", "other")
        self.until_done(sick)

    def test_a_stop_ends_the_wait_for_a_lock_but_not_the_job_that_holds_it(self) -> None:
        topic, lock = self.topics(2, "{one}")
        app = self.start(topic, defaults={"lock_wait_ms": 600_000}, concurrency=3, grace_ms=600_000)
        self.submit(topic, f"hold {lock} gate go")
        self.until_lock(lock, "holding", 1)
        self.submit(topic, f"lock {lock}")
        self.submit(topic, f"guarded {lock}")
        self.until_lock(lock, "waiting", 2)
        app.process.terminate()
        self.until(topic, ready=2)
        self.until_lock(lock, "waiting", 0)
        app.send("open go")
        self.assertIsNone(app.exit_error())
        self.assertEqual((self.failures(topic), app.events("log")), ([0, 0], []))

    def test_a_stop_spends_no_grace_on_jobs_that_only_wait_for_locks(self) -> None:
        topic, other, lock = self.topics(3, "{one}")
        self.hold(lock)
        app = self.start(topic, other, concurrency=3, grace_ms=600_000)
        self.submit(topic, f"lock {lock}")
        self.submit(topic, f"within {lock} 3600000")
        self.submit(other, f"guarded {lock}")
        self.until_lock(lock, "waiting", 3)
        app.process.terminate()
        self.assertIsNone(app.exit_error())
        self.assertEqual((self.failures(topic), self.failures(other), app.events("log")), ([0, 0], [0], []))
        self.until_lock(lock, "waiting", 0)

    def test_a_job_that_waits_for_a_running_job_keeps_its_grace(self) -> None:
        topic, lock = self.topics(2, "{one}")
        app = self.start(topic, concurrency=2, grace_ms=600_000)
        self.submit(topic, f"hold {lock} gate go")
        self.until_lock(lock, "holding", 1)
        self.submit(topic, f"lock {lock}")
        self.until_lock(lock, "waiting", 1)
        app.process.terminate()
        self.let_time_pass(2500)
        app.send("open go")
        self.assertIsNone(app.exit_error())
        self.assertEqual(self.count(topic), 0)

    def test_a_wait_that_ends_within_the_grace_takes_its_course(self) -> None:
        topic, lock = self.topics(2, "{one}")
        self.hold(lock)
        app = self.start(topic, grace_ms=600_000)
        self.submit(topic, f"within {lock} 3500")
        self.until_lock(lock, "waiting", 1)
        app.process.terminate()
        self.assertIsNone(app.exit_error())
        self.assertEqual(self.count(topic), 0)
