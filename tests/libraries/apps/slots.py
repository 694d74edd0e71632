"""The shared limit, turns, waiting for a slot, and the limits of topics."""

from collections import Counter

from nodes import poll
from proxy import RecordingProxy, RefusingProxy

from .stage import Stage


class Slots(Stage):
    def test_forty_tasks_share_one_limit(self) -> None:
        topics = self.topics(40)
        for topic in topics:
            self.submit(topic, "gate go")
            self.submit(topic, "nap 5", count=2)
        app = self.start(*topics, concurrency=5)
        app.wait_for("began", 5)
        app.send("open go")
        self.until_done(*topics)
        app.wait_for("ended", 120)
        self.assertEqual((app.most_running(), len(app.events("began"))), (5, 120))

    def test_a_task_has_a_lower_limit_and_another_takes_all_other_slots(self) -> None:
        narrow, wide = self.topics(2)
        app = self.start_idle({"topic": narrow, "concurrency": 2}, wide, concurrency=8)
        self.submit(narrow, "gate go", count=10)
        app.wait_for("began", 2)
        self.submit(wide, "gate go", count=10)
        app.wait_for("began", 6, topic=wide)
        app.send("open go")
        self.until_done(narrow, wide)
        self.assertEqual((app.most_running(topic=narrow), app.most_running()), (2, 8))

    def test_only_runs_some_tasks_and_their_schedules(self) -> None:
        chosen, other = self.topics(2)
        self.submit(other, "pass")
        app = self.start({"topic": chosen, "every_ms": 50}, {"topic": other, "every_ms": 50}, only=[chosen])
        app.wait_for("began", 3, topic=chosen)
        self.assertEqual((app.events("began", topic=other), self.count(other, "ready")), ([], 1))

    def test_no_task_starves_beside_a_backlog(self) -> None:
        quick, slow, limited, late = topics = self.topics(4)
        self.cluster.call("QSET", limited, "MAXLEASED", 1)
        self.submit(quick, "nap 2", count=1000)
        self.submit(slow, "nap 60", count=5)
        self.submit(limited, "pass", count=5)
        app = self.start(*topics, concurrency=1)
        self.until_done(slow, limited)
        self.submit(late, "pass", count=5)
        self.until_done(late)
        self.assertLess(len(app.events("began", topic=quick)), 1000)

    def test_a_slow_task_leaves_slots_to_a_quick_one(self) -> None:
        slow, quick = self.topics(2)
        self.submit(quick, "gate first", count=4)
        self.submit(quick, "pass", count=200)
        app = self.start(slow, quick, concurrency=4)
        app.wait_for("began", 4)
        self.submit(slow, "gate never", count=10)
        app.send("open first")
        self.until_done(quick)
        app.wait_for("began", 4, topic=slow)

    def test_waiting_for_a_slot_costs_no_time_limit_and_no_failure(self) -> None:
        long, short = self.topics(2)
        self.cluster.call("QSET", short, "MAXDELIVER", 1)
        app = self.start_idle(long, {"topic": short, "time_limit_ms": 900}, concurrency=1)
        self.submit(long, "gate go")
        app.wait_for("began")
        self.submit(short, "pass")
        self.until(short, ready=1, waiting=0)
        app.send("open go")
        self.until_done(short)
        self.assertEqual([it["failures"] for it in app.wait_for("began", topic=short)], [0])

    def test_a_slow_set_up_costs_no_time_limit(self) -> None:
        (topic,) = self.topics(1)
        self.submit(topic, "pass")
        proxy = self.use_proxy(RefusingProxy, "ATLEAST", "BUSY", "busy")
        app = self.start({"topic": topic, "time_limit_ms": 900})
        poll("a refusal", lambda: proxy.refusals)
        self.let_time_pass(1200)
        self.assertEqual((app.health(), self.failures(topic)), ((True, False), [0]))
        proxy.is_refusing = False
        self.until_done(topic)

    def test_a_busy_process_leaves_jobs_to_an_idle_one_and_listens_again_later(self) -> None:
        long, early, late = topics = self.topics(3)
        busy = self.start_idle(*topics, concurrency=1)
        self.submit(long, "gate go")
        busy.wait_for("began")
        self.submit(early, "pass")
        idle = self.start(early)
        idle.wait_for("began", failures=0)
        self.until(late, waiting=0)
        self.submit(late, "pass")
        self.assertEqual(self.count(late, "ready"), 1)
        busy.send("open go")
        busy.wait_for("began", topic=late, attempt=1)

    def test_a_job_with_a_rate_is_renewed_until_it_has_a_slot(self) -> None:
        # Both jobs arrive at the start. Requeued, the second one would wait for an hour.
        topics = self.topics(2, "{one}")
        for topic in topics:
            self.cluster.call("QSET", topic, "RATE", 1, 3_600_000)
            self.submit(topic, "gate go", count=2)
        app = self.start(*({"topic": topic, "lease_ms": 2500} for topic in topics), concurrency=1)
        app.wait_for("began")
        self.let_time_pass(3000)
        app.send("open go")
        for topic in topics:
            self.until(topic, messages=1)
        self.assertEqual([(it["attempt"], it["failures"]) for it in app.wait_for("began", 2)], [(1, 0)] * 2)

    def test_a_job_with_a_rate_goes_to_an_idle_process_after_one_interval(self) -> None:
        topics = self.topics(2, "{one}")
        for topic in topics:
            self.cluster.call("QSET", topic, "RATE", 2400, 3_600_000)
            self.submit(topic, "gate never")
        self.start(*topics, concurrency=1).wait_for("began")
        self.start(*topics).wait_for("began", failures=0)

    def test_max_leased_and_keys_hold(self) -> None:
        limited, keyed = self.topics(2)
        self.cluster.call("QSET", limited, "MAXLEASED", 2)
        self.submit(limited, "nap 5", count=30)
        bodies = [f"nap 1 {number}" for number in range(30)]
        for body in bodies:
            self.submit(keyed, body, "KEY", "k")
        app = self.start(limited, keyed, concurrency=8)
        app.wait_for("ended", 60)
        self.assertLessEqual(app.most_running(topic=limited), 2)
        self.assertEqual(app.most_running(topic=keyed), 1)
        self.assertEqual([it["body"] for it in app.events("began", topic=keyed)], bodies)

    def test_a_slow_tenant_keeps_to_its_share(self) -> None:
        (topic,) = self.topics(1)
        self.submit(topic, "gate never", "TENANT", "slow", count=20)
        self.submit(topic, "nap 60", "TENANT", "quick", count=30)
        app = self.start(topic, concurrency=4)
        app.wait_for("began", 25, body="nap 60")
        self.assertEqual(Counter(it["body"] for it in app.events("began")[:25])["gate never"], 2)

    def test_a_task_without_replies_holds_no_slot_for_long(self) -> None:
        silent, other = self.topics(2)
        # Rust sends no name of a command, but only its FETCH has FULL after the topic.
        marker = f"{silent}\4\0\0\0FULL" if self.language == "rust" else f"FETCH{len(silent):c}\0\0\0{silent}"
        proxy = self.use_proxy(RefusingProxy, marker, "BUSY", "busy")
        proxy.is_refusing = False
        self.submit(silent, "gate go", count=50)
        app = self.start(silent, other, concurrency=1)
        app.wait_for("began")
        proxy.is_refusing = True
        self.submit(other, "pass", count=20)
        app.send("open go")
        self.until_done(other)
        poll("a refusal", lambda: proxy.refusals)
        proxy.is_refusing = False
        self.until_done(silent)

    def test_an_idle_app_does_not_poll_and_each_fetch_blocks(self) -> None:
        topics = self.topics(10)
        proxy = self.use_proxy(RecordingProxy)
        self.submit(topics[0], "pass", count=20)
        self.start_idle(*topics, concurrency=2)
        self.until_done(topics[0])

        def is_silent() -> bool:
            count = len(proxy.requests)
            self.let_time_pass(2500)
            return all(words[0] in ("PING", "READY") for words in proxy.requests[count:])

        poll("a time without requests", is_silent)
        self.assertTrue(all("BLOCK" in words for words in proxy.requests if words[0] == "FETCH"))
