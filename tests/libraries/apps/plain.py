"""Plain topics, consumer groups and dead-letter queues. They have the defaults of tasks."""

from typing import Any

from nodes import fields, poll

from .stage import Stage


def plain(topic: str, **options: object) -> dict[str, Any]:
    return {"topic": topic, "plain": True, **options}


class Plain(Stage):
    def test_a_task_two_groups_and_a_dead_letter_queue_share_one_limit(self) -> None:
        task, events = self.topics(2)
        self.cluster.call("GROUPADD", events, "audit")
        self.submit(events, "gate go", count=3)
        self.submit(task, "gate go", count=4)
        (job,) = map(fields, self.cluster.call("FETCH", task, "DETACHED", "FULL"))
        self.cluster.call("NACK", task, f"{job['id']}@{job['attempt']}", "DEAD")
        app = self.start(
            task, plain(f"{task}.dlq"), plain(events), plain(events, group="audit"), concurrency=3
        )
        app.wait_for("began", 3)
        app.send("open go")
        self.until_done(events)
        for topic in task, f"{task}.dlq":
            self.until(topic, messages=0)
        app.wait_for("ended", 10)
        groups = [it["group"] or "default" for it in app.events("began", topic=events)]
        self.assertEqual(sorted(groups), ["audit"] * 3 + ["default"] * 3)
        self.assertEqual((len(app.events("began")), app.most_running(), app.events("log")), (10, 3, []))
        self.assertEqual(self.cluster.call("QHISTORY", events)[1], [])

    def test_two_handlers_of_one_group_fail_at_the_start(self) -> None:
        (topic,) = self.topics(1)
        for app in self.start(topic, plain(topic)), self.start(*[plain(topic, group="audit")] * 2):
            self.assertIn(topic, app.exit_error())

    def test_the_commit_of_a_plain_job_is_all_or_nothing(self) -> None:
        topic, number, text = self.topics(3, "{one}")
        self.cluster.call("SET", text, "no number")
        self.submit(topic, f"write {number} ; write {text}")
        self.start(plain(topic))
        poll("a failure", lambda: any(self.failures(topic)))
        self.assertIsNone(self.cluster.call("GET", number))

    def test_a_plain_commit_across_shards_is_a_dead_letter_at_once(self) -> None:
        topic, key = self.topics_in_different_shards(2)
        self.submit(topic, f"write {key}")
        app = self.start(plain(topic))
        self.until(f"{topic}.dlq", messages=1)
        self.assertEqual((len(app.wait_for("began")), self.cluster.call("GET", key)), (1, None))

    def test_the_follow_up_jobs_of_a_plain_job_have_identities(self) -> None:
        orders, payments = self.topics(2, "{one}")
        self.submit(orders, f"next {payments} - pass ; next {payments} - pass")
        self.assertIsNone(self.start(plain(orders), until_empty=True).exit_error())
        jobs = map(fields, self.cluster.call("PEEK", payments, "CURSOR", 0)[1])
        self.assertEqual(len({fields(job["headers"])["quorate-identity"] for job in jobs}), 2)

    def test_unread_messages_reach_the_handler_of_dead_letters(self) -> None:
        orders, senders = self.topics(2, "{one}")
        app = self.start(orders, senders, plain(f"{orders}.dlq"), concurrency=2)
        job = self.submit(orders, "gate go")
        app.wait_for("began")
        for message in "first", "second":
            self.cluster.call("QSIGNAL", orders, job, message, 'json:"hello"', "INBOX")
        app.send("open go")
        app.wait_for("began", topic=f"{orders}.dlq", unread="2")
        self.submit(senders, f"send {orders} {job}")
        app.wait_for("began", topic=f"{orders}.dlq", unread="1")
        self.until_done(senders)
        self.assertEqual((len(app.events("began", topic=orders)), app.events("log")), (1, []))
