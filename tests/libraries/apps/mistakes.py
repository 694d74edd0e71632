"""A handler does what it means, or its job fails before anything commits."""

from named_jobs import uuid_of
from nodes import poll

from .process import AppProcess
from .stage import Stage


class Mistakes(Stage):
    def first_reason(self, topic: str) -> str:
        return poll("a failure", lambda: next(filter(None, self.reasons(topic)), None))

    def test_no_deposit_is_lost_under_a_lock_of_the_client(self) -> None:
        for prefix in "", "step deposit ":
            with self.subTest(prefix):
                topic, lock, balance = self.topics(3, "{one}")
                self.submit(topic, f"{prefix}under {lock} add {balance}", count=20)
                app = self.start(topic, concurrency=4)
                self.until(topic, messages=0)
                reasons = self.reasons(f"{topic}.dlq")
                self.assertEqual(int(self.cluster.call("GET", balance) or 0), 20 - len(reasons))
                for reason in reasons:
                    self.assertRegex(reason, r"(?i)job\.lock")
                self.assertEqual({it["failures"] for it in app.events("began")}, {0})

    def test_a_lock_of_the_client_that_guards_no_write_of_the_transaction_is_no_mistake(self) -> None:
        topic, lock, other, balance, mails, visits = self.topics(6, "{one}")
        for body in (
            f"hold {lock} add {balance}",
            f"under {other} client {mails} ; write {visits}",
            f"write {visits} ; under {other} client {mails}",
        ):
            self.submit(topic, body, count=5)
        app = self.start(topic, concurrency=4)
        self.until_done(topic)
        self.assertEqual(
            [self.cluster.call("GET", key) for key in (balance, mails, visits)], ["5", "10", "10"]
        )
        self.assertEqual(app.events("log"), [])

    def test_a_job_that_publishes_its_own_name_is_a_dead_letter(self) -> None:
        topic, other, key = self.topics(3, "{one}")
        for name, verb in enumerate(["next", "direct", "step chain next"]):
            self.submit(topic, f"write {key} ; {verb} {topic} own{name} pass", "NAME", f"own{name}")
        self.submit(topic, f"next {topic} second pass 2 ; next {other} first pass", "NAME", "first")
        app = self.start(topic)
        self.until(topic, messages=0)
        self.assertEqual([f"own{at}" in it for at, it in enumerate(self.reasons(f"{topic}.dlq"))], [True] * 3)
        self.assertEqual((self.cluster.call("GET", key), self.count(other)), (None, 1))
        self.assertEqual(len(app.wait_for("began", 5)), 5)

    def test_an_exit_in_a_handler_fails_only_its_job(self) -> None:
        sick, healthy = self.topics(2)
        app = self.start(sick, healthy, concurrency=2)
        self.submit(healthy, "gate go")
        app.wait_for("began")
        self.submit(sick, "exit", count=3)
        poll("a failure of each job", lambda: all(self.failures(sick)))
        self.submit(healthy, "pass")
        app.send("open go")
        self.until_done(healthy)
        self.assertEqual([it["attempt"] for it in app.wait_for("began", 2, topic=healthy)], [1, 1])
        self.assertEqual(self.count(sick), 3)

    def replay_many(self, first: str, second: str) -> tuple[str, int, AppProcess]:
        """The parent's list changes while it waits. Each letter stands for a body."""
        parents, children, code = self.topics(3, "{one}")

        def deploy(letters: str) -> None:
            self.cluster.call("SET", code, f"many {children} " + ",".join(f"pass {it}" for it in letters))

        deploy(first)
        self.cluster.call("QPAUSE", children)
        job = self.submit(parents, f"obey {code}")
        app = self.start(parents, children)
        self.until(parents, delayed=1)
        deploy(second)
        self.cluster.call("QRESUME", children)
        return parents, job, app

    def test_each_result_of_spawn_many_belongs_to_its_body_after_a_replay(self) -> None:
        # If no body is the same, as with timestamps, the children go by position.
        for first, second, results in ("abcbd", "dbeabc", "dbeabc"), ("abc", "xyz", "abc"):
            with self.subTest(second):
                parents, job, app = self.replay_many(first, second)
                self.assertEqual(self.result(parents, job), ",".join(f"pass {it}" for it in results))
                ran = [it["body"][-1] for it in app.events("began") if it["topic"] != parents]
                self.assertEqual(sorted(ran), sorted(results))

    def test_a_replay_of_spawn_many_with_a_replaced_body_fails(self) -> None:
        parents, _, app = self.replay_many("abc", "cxa")
        self.assertIn("step", self.first_reason(parents))
        self.assertEqual((app.events("began", body="pass x"), self.count(parents)), ([], 1))

    def test_follow_up_jobs_get_their_idempotency_keys_from_their_parent(self) -> None:
        orders, payments = self.topics(2, "{one}")
        pay = f"next {payments} - pass"
        self.submit(orders, f"{pay} ; step early {pay} ; next {payments} fee pass ; {pay} 2 ; {pay}")
        app = self.start(orders, payments, until_empty=True)
        self.assertIsNone(app.exit_error())
        (order,) = app.events("began", topic=orders)
        identities = [
            uuid_of("follow-up", order["key"], step, payments, *parts)
            for step, *parts in [
                ("early", "", 0),
                ("", "fee", 0),
                # The positions of these do not count, because their order may change.
                ("", "", 0, '"pass"'),
                ("", "", 0, '"pass 2"'),
                ("", "", 1, '"pass"'),
            ]
        ]
        self.assertCountEqual(
            [it["key"] for it in app.events("began", topic=payments)],
            [uuid_of(identity, payments, "default", "") for identity in identities],
        )

    def test_a_stored_step_that_becomes_a_child_pays_once(self) -> None:
        orders, payments, code, paid = self.topics(4, "{one}")
        self.cluster.call("SET", code, f"step child client {paid} ; postpone 3600000")
        job = self.submit(orders, f"obey {code}")
        self.start(orders)
        self.until(orders, delayed=1)
        self.cluster.call("SET", code, f"spawn {payments} pass")
        self.cluster.call("QRETRY", orders, job)
        self.assertIn("child", self.first_reason(orders))
        self.assertEqual((self.count(payments), self.count(orders)), (0, 1))

    def test_a_child_that_becomes_a_step_pays_once(self) -> None:
        orders, payments, code, paid = self.topics(4, "{one}")
        self.cluster.call("SET", code, f"spawn {payments} pass")
        self.submit(orders, f"obey {code}")
        self.start(orders)
        self.until(orders, delayed=1)
        self.cluster.call("SET", code, f"step child client {paid}")
        self.start(payments)
        self.assertIn("child", self.first_reason(orders))
        self.assertEqual((self.cluster.call("GET", paid), self.count(orders)), (None, 1))
