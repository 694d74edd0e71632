"""The tests of the examples. Each runs in the three classes at the end."""

import contextlib
import functools
import json
import logging
import re
import signal
import threading
import time

import quorate
from nodes import PATIENCE, poll

from . import languages
from .examples import EXAMPLES
from .stage import OutsideError, Stage

DAY_MS = 86_400_000
TESTED = set()

# The client of a test warns when its node is killed.
logging.getLogger("quorate").addHandler(logging.NullHandler())


def runs(*names):
    """Gives these examples to a test."""
    TESTED.update(names)

    def decorate(test):
        return functools.wraps(test)(lambda self: test(self, *(EXAMPLES[name] for name in names)))

    return decorate


class Bank:
    """Acts once for each idempotency key. The reply to the first call with a key gets lost."""

    def __init__(self, at_first_call):
        self.actions = {}
        self.at_first_call = at_first_call

    def act(self, key, *action):
        if key in self.actions:
            return f"receipt for {key}"
        self.actions[key] = action
        if len(self.actions) == 1:
            self.at_first_call()
        raise OutsideError("the reply of the bank is lost")


class Helpers:
    def submit(self, topic, body="", **options):
        return self.q.submit(topic, body, json=True, **options)

    def with_inbox(self, job):
        return self.q.task(quorate.Task(job.topic.decode(), object, object, message=object, keep=1)).job(
            job.id
        )

    def until_done(self, program, *topics):
        program.until("all jobs are done", lambda: all(self.info(topic)["messages"] == 0 for topic in topics))

    def result(self, program, job):
        program.until("the job has ended", lambda: job.state() in ("done", "dead"))
        return job.result(PATIENCE)

    def result_after_retries(self, program, job):
        def is_done():
            if job.state() == "dead":
                job.retry()
            return job.state() == "done"

        program.until("the job is done", is_done)

    def named(self, program, topic, name):
        program.until(f"the job {name}", lambda: self.q.find_job(topic, name))
        return self.q.find_job(topic, name)

    def assert_names_last(self, topic):
        self.assertGreaterEqual(self.info(topic)["dedup"], DAY_MS)

    def kill_first_job(self, topic, reason):
        self.q.nack(*self.q.fetch(topic), dead=True, reason=reason)


class Clients(Helpers):
    def test_each_example_has_a_test(self):
        self.assertEqual(TESTED, set(EXAMPLES))

    @runs("clients#connect", "clients#errors")
    def test_connect_and_errors(self, connect, errors):
        self.finish(connect)
        self.finish(errors)
        self.assertEqual((self.q.get("{shop}invoice:7"), self.holders("{shop}invoices")), (b"paid", []))
        self.assertEqual(self.bodies("alerts"), [])


class SendJobs(Helpers):
    @runs("jobs#publish-a-job", "workers#start-a-worker")
    def test_a_worker_runs_what_was_published_and_stops_at_sigterm(self, publish, work):
        lines = self.finish(publish)
        self.assertEqual([int(line.split()[-1]) for line in lines], [job.id for job in self.q.jobs("images")])
        self.assertEqual(self.bodies("images"), [{"file": "42.png"}, {"file": "43.png"}])
        worker = self.start(work)
        self.until_done(worker, "images")
        worker.stop()

    @runs("jobs#get-a-result", "workers#start-a-worker")
    def test_a_result(self, submit, work):
        bad = self.q.submit("reports", "no JSON")
        worker = self.start(work, as_shown=False)
        self.finish(submit)
        self.assertEqual(self.result(worker, self.submit("reports", " a  b c")), 3)
        worker.until("the wrong body has failed", lambda: bad.info().failures)
        self.assertNotEqual(bad.state(), "dead")

    @runs("jobs#give-a-job-a-name")
    def test_a_name_refuses_a_repetition(self, example):
        self.finish(example)
        self.assertEqual(self.finish(example, as_shown=False)[:2], ["a duplicate"] * 2)
        self.assertEqual(self.bodies("invoices"), ["3 cups"])
        self.assert_names_last("invoices")

    @runs("jobs#publish-the-next-job-of-a-chain")
    def test_a_chain_runs_once(self, example):
        worker = self.start(example)
        self.named(worker, "imports", "list:7:3")
        self.until_done(worker, "imports")
        self.assertTrue(self.submit("imports", {"list": 7, "page": 1}, name="list:7:1").duplicate)
        self.assert_names_last("imports")

    @runs("jobs#keep-the-order-of-related-jobs")
    def test_the_order_of_a_key(self, example):
        self.finish(example)
        self.assertEqual([self.take("orders"), self.take("orders")], [["create"] * 2, ["pay"] * 2])
        self.finish(example)
        self.assertEqual(self.bodies("orders"), [])
        self.assert_names_last("orders")

    @runs("jobs#delays-and-priorities")
    def test_delays_priorities_and_expiry(self, options):
        self.finish(options)
        self.assertEqual(self.take("mails"), ["password", "code"])
        (reminder,) = self.q.jobs("mails")
        self.assertAlmostEqual(reminder.groups[0].due_in, 3600, delta=PATIENCE)

        self.q.publish("mails", "late", json=True, ttl=0.001)
        self.assertEqual(poll("the dead letter", lambda: self.bodies("mails.dlq")), ["late"])

    @runs("jobs#job-history")
    def test_a_history(self, example):
        for _ in range(2):
            self.finish(example)
        self.assertEqual(self.bodies("parcels"), [])
        self.assert_names_last("parcels")

    @runs("jobs#find-retry-and-remove-jobs")
    def test_dead_letters_are_retried_by_their_first_id(self, example):
        job = self.submit("images")
        for reason in "too small", "still too small":
            self.kill_first_job("images", reason)
            self.assertEqual((self.finish(example), job.state()), ([f"{job.id} {reason}"], "ready"))

    @runs("jobs#cancel-a-job-and-submit-it-again")
    def test_a_job_is_replaced(self, example):
        for _ in range(2):
            self.finish(example)
            self.assertEqual(self.bodies("reminders"), ["pay tomorrow"])
        self.assert_names_last("reminders")

    @runs("jobs#rate-limits-and-pausing")
    def test_limits_of_a_topic(self, example):
        self.finish(example)
        self.q.publish_many("reports", ["1"] * 10)
        self.assertEqual((len(self.take("reports")), self.info("reports")["rate"]), (5, [100, 60_000]))


class RunJobs(Helpers):
    @runs("workers#retries-and-dead-letters")
    def test_outcomes(self, example):
        jobs = [self.submit("invoices", status) for status in (404, 500)]
        worker = self.start(example, as_shown=False)
        worker.until("two dead letters", lambda: self.bodies("invoices.dlq") == [404, 500])
        worker.check_output(example.output)
        self.assertIn("no such customer", jobs[0].info().reason)
        self.assertIn("status 500", jobs[1].info().reason)

        busy = self.submit("invoices", 429)
        self.result(worker, self.submit("invoices", 200))
        worker.until("the job is postponed", lambda: busy.state() == "delayed")
        self.assertEqual(busy.info().failures, 0)

    @runs("workers#locks")
    def test_safety_of_deposits_in_a_failover(self, example):
        kill = self.aim_at_leader("bank")
        self.q.publish_many("{bank}deposits", ["2"] * 20)
        worker = self.start(example)
        self.until_done(worker, "{bank}deposits")
        with self.q.lock("{bank}balance"):
            self.q.publish_many("{bank}deposits", ["2"] * 20)
            worker.until("handlers wait", lambda: self.q.call("LOCKINFO", "{bank}balance")["waiting"] > 1)
        kill()
        self.until_done(worker, "{bank}deposits")
        self.assertEqual(self.q.get("{bank}balance"), b"80")

    @runs("workers#long-jobs-and-timeouts")
    def test_a_long_job_that_is_cancelled(self, example):
        cancelled, kept = self.submit("{videos}jobs", "cancelled"), self.submit("{videos}jobs", "kept")
        parts = {"cancelled": [], "kept": []}

        def convert(video, part):
            parts[video].append(part)
            if video == "cancelled":
                cancelled.cancel()

        self.result(self.start(example, convert=convert), kept)
        self.assertEqual(self.bodies("{videos}emails"), ["your video is ready"])
        self.assertEqual((len(parts["cancelled"]) < 100, parts["kept"]), (True, list(range(100))))

    @runs("workers#schedules")
    def test_schedules(self, example):
        worker = self.start(example)
        worker.until("both schedules", lambda: len(self.q.schedules("chores")) == 2)
        cleanup, sales = self.q.schedules("chores")
        self.assertEqual((cleanup.every, sales.cron, sales.timezone), (300, "0 3 * * *", "Europe/Berlin"))
        self.submit("chores", "a test")
        worker.until_printed("it is time for a test")

    @runs("workers#tracing-and-middleware")
    def test_a_hook(self, example):
        self.start(example)

    @runs("workers#test-an-application")
    def test_the_test_of_an_application(self, example):
        self.finish(example)

    @runs("production#bulk-submits")
    def test_a_repeated_bulk_submit_adds_no_job(self, bulk):
        for _ in range(2):
            self.finish(bulk)
            self.assertEqual(self.q.call("QINFO", "imports")["messages"], 3000)

    @runs("production#configure-topics")
    def test_the_script_of_a_deploy_limits_dead_letters(self, script):
        self.finish(script)
        self.assertEqual(self.q.call("QINFO", "{shop}images.dlq")["deadttl"], 30 * DAY_MS)

    @runs("production#liveness-and-readiness-probes")
    def test_a_deploy(self, example):
        unknown = self.submit("{shop}orders", {"customer_id": "acme"})
        worker = self.start(example)
        self.result(worker, self.submit("{shop}orders", {"customer": "acme"}))
        worker.until("a failure", lambda: unknown.info().failures)
        worker.until("the probes", lambda: self.probe("/livez") == self.probe("/readyz") == 200)
        worker.stop()
        self.assertIn(unknown.state(), ("delayed", "ready"))
        self.assertEqual(self.q.get_hash("{shop}counts"), {"acme": b"1"})


class PlainTopics(Helpers):
    @runs("topics#publish-and-handle-bytes")
    def test_bytes(self, example):
        worker = self.start(example)
        worker.until_printed("a reading")
        self.until_done(worker, "readings")
        self.assertTrue(self.submit("readings", name="sensor:7:1").duplicate)
        self.assert_names_last("readings")

    @runs("topics#fan-out-with-consumer-groups")
    def test_a_second_group(self, example):
        for body in "pay 7", "pay 8":
            worker = self.start(example)
            worker.until("the group", lambda: len(self.info("orders").get("groups", ())) == 2)
            self.submit("orders", body)
            worker.until_printed(f"auditing {body}")
            self.assertEqual(self.take("orders"), [body])
            self.until_done(worker, "orders")
            worker.kill()

    @runs("topics#wait-for-a-signal")
    def test_signals_before_and_during_a_wait_and_a_timeout(self, example):
        self.q.pause_topic("expenses")  # Keeps the program's own job until the test has its id.
        worker = self.start(example)
        worker.until("the job of the program", lambda: self.bodies("expenses"))
        (own,) = self.q.jobs("expenses")
        early, awaited, unanswered = (self.submit("expenses") for _ in range(3))
        early.signal("approval", "ann")
        self.q.resume_topic("expenses")
        worker.until("the waits", lambda: awaited.info().waits_for == unanswered.info().waits_for == "signal")
        awaited.signal("approval", "bob")
        unanswered.time_out("approval")
        jobs = self.q.job("expenses", own.first_id), early, awaited, unanswered
        self.assertEqual(
            [self.result(worker, job) for job in jobs],
            ["approved by accounting", "approved by ann", "approved by bob", "nobody has answered"],
        )

    @runs("topics#dead-letters")
    def test_a_worker_of_dead_letters(self, example):
        seen = []
        self.q.publish("invoices", "no JSON")
        self.kill_first_job("invoices", "too small")
        self.until_done(self.start(example, notify=lambda *origin: seen.append(origin)), "invoices.dlq")
        self.assertEqual(seen, [("invoices", "too small")])


class ExactlyOnce(Helpers):
    @runs("exactly-once#in-a-worker")
    def test_a_transaction_commits_once(self, example):
        jobs = "{images}jobs"
        worker = self.start(example, as_shown=False)
        worker.until("the commit", lambda: self.q.get("{images}resized"))
        worker.check_output(example.output)
        worker.stop()
        self.assertEqual((self.q.get("{images}resized"), self.take("{images}emails")), (b"1", ["done"]))

        job = self.submit(jobs, "43.png")
        self.kill_first_job(jobs, "its retry has another id")
        job.retry()
        self.result(self.start(example, as_shown=False), job)
        self.assertEqual(self.q.get(f"result:{jobs}:{job.id}"), b"43.PNG")

    @runs("exactly-once#if-the-job-changes-other-systems")
    def test_the_token_is_that_of_the_lock(self, example):
        def update_database(_, key, token):
            self.assertEqual([holder["token"] for holder in self.holders(key)], [token])

        self.result(self.start(example, update_database=update_database), self.submit("{images}jobs"))

    @runs("exactly-once#if-the-job-changes-other-systems")
    def test_safety_of_an_update_after_a_failover_and_dead_letters(self, example):
        bank = Bank(self.aim_at_leader("images"))
        self.q.configure_topic("{images}jobs", max_failures=1)
        worker = self.start(example, update_database=lambda body, key, _: bank.act(key, body))
        for body in "42.png", "43.png":
            self.result_after_retries(worker, self.submit("{images}jobs", body))
        self.assertEqual(list(bank.actions.values()), [("42.png",), ("43.png",)])
        self.assertEqual(self.bodies("{images}emails"), ["done"] * 2)
        self.assertEqual(
            len({email.headers["quorate-identity"] for email in self.q.jobs("{images}emails")}), 2
        )

    @runs("exactly-once#if-a-command-fails")
    def test_a_failed_command_and_a_repeated_request(self, example):
        self.q.set("{bank}balance", "10.50")
        worker = self.start(example)
        deposit = self.named(worker, "{bank}deposits", "transfer:81")
        worker.until("a failure", lambda: deposit.info().failures)
        self.assertIn(re.search("(?m)^EXECABORT (.*)", example.section)[1], deposit.info().reason)
        self.assertEqual(self.bodies("{bank}emails"), [])

        self.q.set("{bank}balance", 10)
        deposit.retry()
        self.until_done(worker, "{bank}deposits")
        worker.kill()
        # The next worker runs this job only after it has repeated its request.
        later = self.submit("{bank}deposits", 100)
        worker = self.start(example)
        self.result(worker, later)
        self.until_done(worker, "{bank}deposits")
        self.assertEqual((self.q.get("{bank}balance"), len(self.bodies("{bank}emails"))), (b"115", 2))
        self.assert_names_last("{bank}deposits")


class Steps(Helpers):
    @runs("steps#store-a-step")
    def test_a_step_is_stored(self, example):
        worker = self.start(example)
        self.assertEqual(self.result(worker, self.named(worker, "orders", "order:7")), "shipped")
        worker.stop()

    @runs("steps#store-a-step")
    def test_safety_of_a_charge_after_a_failover_and_a_repeated_request(self, example):
        kill = self.aim_at_leader("orders")
        first = self.start(example, as_shown=False)
        first.until_printed("charging")
        kill()
        self.assertEqual(self.result(first, self.named(first, "orders", "order:7")), "shipped")
        first.stop()

        other = self.submit("orders", {"total": 5})
        other.signal("cooling off")
        second = self.start(example, as_shown=False)
        self.result(second, other)
        self.until_done(second, "orders")
        calls = {line for line in first.lines() + second.lines() if "with the key" in line}
        charges = sorted(line.split()[1] for line in calls if line.startswith("charging"))
        self.assertEqual((charges, len({line.split()[-1] for line in calls})), (["12", "5"], 4))
        self.assert_names_last("orders")

    @runs("steps#commit-a-step-with-keys-locks-and-messages")
    def test_a_step_commits_with_its_writes(self, example):
        worker = self.start(example)
        self.assertIs(self.result(worker, self.submit("{shop}orders", 1)), False)
        self.q.set("{shop}stock", 5)
        self.assertEqual([self.result(worker, self.submit("{shop}orders", 3)) for _ in "12"], [True, False])
        self.assertEqual((self.q.get("{shop}stock"), self.bodies("{shop}mails")), (b"2", ["reserved"]))

    @runs("steps#receive-messages", "steps#send-a-message")
    def test_a_message(self, wait, send):
        self.assertEqual(self.finish(send, as_shown=False), ["no such expense"])
        worker = self.start(wait)
        expense = self.named(worker, "expenses", "expense:7")
        worker.until("the wait", lambda: expense.info().waits_for == "inbox")
        self.finish(send)
        self.assertEqual(self.result(worker, expense), "approved by accounting")
        self.assertEqual(self.finish(send, as_shown=False), ["too late"])
        worker.kill()

        other = self.submit("expenses")
        self.with_inbox(other).time_out_receive()
        self.assertEqual(self.result(self.start(wait), other), "nobody has answered")
        self.assertEqual(self.bodies("expenses"), [])
        self.assert_names_last("expenses")

    @runs("steps#fan-out-to-parallel-child-jobs", "steps#retry-or-cancel-a-job-with-its-children")
    def test_children(self, spawn, retry):
        album = self.submit("{photos}albums", ["a", "bc", "a"], priority=9)
        worker = self.start(spawn)
        worker.until("the children", lambda: len(self.bodies("{photos}resize")) == 3)
        self.assertEqual([info.priority for info in self.q.jobs("{photos}resize")], [9] * 3)
        self.kill_first_job("{photos}resize", "too small")
        resize = self.q.worker("{photos}resize")(lambda job: len(json.loads(job.body)))
        resize.run_until_empty()
        worker.until("the album is dead", lambda: album.state() == "dead")
        self.finish(retry)
        resize.run_until_empty()
        self.assertEqual(self.result(worker, album), [1, 2, 1])
        self.assertEqual(self.result(worker, self.submit("{photos}albums", [])), [])

    @runs("steps#give-a-child-its-idempotency-key")
    def test_children_pay_with_the_same_keys_after_a_restore(self, example):
        def keys_of_a_run():
            worker = self.start(example, pay_out=lambda _, key: key)
            keys = self.result(worker, payout)
            worker.kill()
            return keys

        payout = self.submit("{bank}payouts", ["ann", "bob", "ann"])
        restore = self.save_backup()
        keys = keys_of_a_run()
        restore()
        self.assertEqual((payout.state(), len(set(keys))), ("ready", 3))
        self.assertEqual(keys_of_a_run(), keys)

    @runs("steps#limit-the-workflows-in-progress")
    def test_a_limit_of_begun_jobs(self, example):
        def waits():
            return [info.waits_for for info in self.q.jobs("migrations")]

        worker = self.start(example)
        worker.until("two jobs have begun", lambda: waits() == ["inbox", "inbox", "key"])
        self.with_inbox(self.q.find_job("migrations", "users")).send("finished")
        worker.until("the third job has begun", lambda: waits() == ["inbox", "inbox"])
        self.assert_names_last("migrations")

    @runs("steps#undo-after-a-failure")
    def test_safety_of_an_undo_after_a_failover_and_dead_letters(self, example):
        def book_hotel(_):
            raise OutsideError("no room is free")

        bank = Bank(self.aim_at_leader("trips"))
        self.q.configure_topic("trips", max_failures=1)
        worker = self.start(
            example,
            book_flight=lambda key: bank.act(key, "book"),
            book_hotel=book_hotel,
            cancel_flight=lambda flight, key: bank.act(key, "cancel", flight),
        )
        self.result_after_retries(worker, self.submit("trips"))
        flight = f"receipt for {next(iter(bank.actions))}"
        self.assertEqual(list(bank.actions.values()), [("book",), ("cancel", flight)])

    @runs("steps#test-without-waiting")
    def test_waits_end_in_advance(self, example):
        self.finish(example)


class Tenants(Helpers):
    @runs("tenants#name-the-tenant")
    def test_tenants_take_turns(self, example):
        worker = self.start(example)
        worker.until_printed("acme big 2")
        worker.stop()

    @runs("tenants#pass-the-tenant-on")
    def test_a_tenant_is_passed_on(self, example):
        self.submit("{files}exports", tenant="acme")
        self.submit("{files}exports")
        self.until_done(self.start(example), "{files}exports")
        self.assertCountEqual([info.tenant for info in self.q.jobs("{files}mails")], [b"acme", None])

    @runs("tenants#set-limits")
    def test_limits_of_tenants(self, example):
        self.finish(example)
        self.submit("exports", tenant="tiny")
        limits = [(each.max_leased, each.rate, each.max_length) for each in self.q.tenants("exports")]
        self.assertEqual(limits, [(50, None, 10_000), (5, (100, 60), 10_000)])

    @runs("tenants#inspect-and-pause-a-tenant")
    def test_the_jobs_of_one_tenant_are_removed(self, example):
        for tenant in "acme", "tiny":
            self.submit("exports", tenant, tenant=tenant)
            self.kill_first_job("exports", "too large")
        self.finish(example)
        self.assertEqual((self.bodies("exports"), self.bodies("exports.dlq")), ([], ["tiny"]))
        self.submit("exports", "again", tenant="acme")
        self.assertEqual(self.take("exports"), ["again"])


class Locks(Helpers):
    @runs("locks#one-worker-at-a-time", "locks#write-safely")
    def test_fenced_writes(self, first, transaction):
        self.finish(first)
        self.finish(transaction)
        values = self.q.get_many(["{sales}summary", "{shop}apples", "{shop}deliveries"])
        self.assertEqual((values, self.q.call("LOCKS")), ([b"42 pages", b"6", b"1"], []))

    @runs("locks#learn-that-a-lock-is-lost")
    def test_a_lost_lock_ends_the_work(self, example):
        def lose_lock(part):
            self.q.call("LOCKFORCE", "{sales}report")
            return "too late"

        self.finish(example, render=str.upper)
        with self.assertRaisesRegex(
            AssertionError, "(?s)exit code is 1.*(Fenced|FENCED|LockLost|lock is lost)"
        ):
            self.finish(example, render=lose_lock)
        self.assertEqual(self.q.get_many(["{sales}north", "{sales}south"]), [b"NORTH", b"SOUTH"])

    @runs("locks#nested-locks")
    def test_nested_locks_have_their_own_owners_and_end_a_deadlock(self, example):
        accounts, held = ("{bank}account:1", "{bank}account:2"), []
        self.finish(example, transfer=lambda: held.extend(map(self.holders, accounts)))
        (first,), (second,) = held
        self.assertNotEqual(first["owner"], second["owner"])

        with self.q.lock(accounts[1]):
            program = self.start(example, transfer=lambda: None)
            program.until("the program waits", lambda: self.q.call("LOCKINFO", accounts[1])["waiting"])
            self.assertRaises(quorate.DeadlockError, self.q.lock(accounts[0]).acquire)
        program.wait()
        self.assertEqual(self.q.call("LOCKS"), [])

    @runs("locks#many-readers-one-writer", "locks#at-most-n-workers")
    def test_locks_with_several_holders(self, shared, slots):
        counts = []
        with self.q.lock("prices", shared=True), self.q.lock("uploads", slots=2):
            self.finish(shared, read_prices=lambda: counts.append(len(self.holders("prices"))))
            self.finish(slots, upload=lambda: counts.append(len(self.holders("uploads"))))
        self.assertEqual(counts, [2, 2])


class Keys(Helpers):
    @runs("keys#read-and-write", "keys#conditional-writes")
    def test_writes(self, plain, conditional):
        self.finish(plain)
        self.finish(conditional)
        self.assertAlmostEqual(self.q.ttl("greeting"), 35, delta=25)
        self.assertEqual(self.q.get("cart:7"), b"apple;pear;")

    @runs("keys#one-client-fills-a-missing-key", "keys#invalidate-a-computed-key")
    def test_computed_keys(self, fill, invalidate):
        self.finish(fill)
        self.finish(invalidate)
        self.assertEqual(self.q.get("price:tea"), b"500")


class Configuration(Helpers):
    @runs("configuration#follow-your-settings")
    def test_safety_of_settings_that_change_during_a_failover(self, example):
        kill_leader = self.aim_at_leader("config/megabytes")
        first, second = re.findall(r"`quorate (SET .*?)`", example.section)
        follower = self.start(example)
        follower.until_printed(example.output[0])
        self.q.call(*first.split())
        follower.until_printed(example.output[1])
        kill_leader()
        self.q.call(*second.split())

    @runs("configuration#register-an-instance", "configuration#follow-the-registry")
    def test_an_instance_is_listed_once_and_until_its_key_expires(self, register, follow):
        def version():
            return self.q.get_versioned(key).version

        key = follow.output[0].split()[1]
        follower, instance = self.start(follow), self.start(register)
        follower.until_printed("up")
        first = version()
        instance.until("a heartbeat", lambda: version() != first)
        instance.kill()
        self.assertLessEqual(self.q.ttl(key), 10)
        self.q.expire(key, 0.1)


class RateLimits(Helpers):
    @runs("rate-limits#limit-http-callers")
    def test_the_fourth_request_is_refused_and_an_outage_is_no_refusal(self, example):
        def first_status():
            with contextlib.suppress(ConnectionRefusedError):
                return self.probe("/")

        begun_at = time.monotonic()
        self.start(example)
        statuses = [poll("the server listens", first_status), self.probe("/"), self.probe("/")]
        refusal = self.request("/")
        self.assertEqual([*statuses, refusal.status], [200, 200, 200, 429])
        shown = int(re.search(r"Retry-After: (\d+)", example.section)[1])
        self.assertTrue(shown - (time.monotonic() - begun_at) <= int(refusal.headers["Retry-After"]) <= shown)

        self.q.delete("api:127.0.0.1")
        self.assertEqual(self.probe("/"), 200)
        self.cluster.nodes[0].signal(signal.SIGKILL)
        self.assertEqual(self.probe("/"), 503)


class Elections(Helpers):
    @runs("elections#elect-a-leader", "elections#follow-the-leader")
    def test_a_leader_is_followed_leads_again_and_leaves_at_sigterm(self, elect, follow):
        observer = self.start(follow)
        observer.until_printed("the leader is unknown")
        candidate = self.start(elect, as_shown=False)
        observer.until_printed("the leader is 10.0.0.7:8080")
        candidate.until("the leader works", lambda: self.q.get("{plans}next") == b"the next plan")
        candidate.check_output(elect.output)

        self.q.call("LOCKFORCE", "{plans}scheduler")
        candidate.until_printed("leading", times=2)
        candidate.stop()
        self.assertEqual(self.holders("{plans}scheduler"), [])
        observer.until("no leader", lambda: observer.lines()[-1] == "the leader is unknown")

    @runs("elections#join-a-service", "elections#follow-the-members")
    def test_a_member_is_followed_joins_again_and_leaves_at_sigterm(self, join, follow):
        is_serving, has_ended = threading.Event(), threading.Event()

        def serve():
            is_serving.set()
            has_ended.wait()

        observer = self.start(follow)
        observer.until_printed("members:")
        member = self.start(join, serve=serve)
        self.addCleanup(has_ended.set)
        observer.until_printed("members: 10.0.0.7:8080")
        member.until("the server runs", is_serving.is_set)
        self.q.call("LOCKFORCE", "api")
        member.until("the membership is restored", lambda: self.holders("api"))
        member.stop()
        self.assertEqual(self.holders("api"), [])
        observer.until("no member", lambda: observer.lines()[-1] == "members:")

    @runs("elections#follow-a-key")
    def test_a_key_is_followed(self, example):
        observer = self.start(example)
        observer.until_printed("the colour is white")
        self.q.set("colour", "blue")
        observer.until_printed("the colour is blue")
        self.q.delete("colour")
        observer.until_printed("the colour is white", times=2)


class Guides(
    Clients,
    SendJobs,
    RunJobs,
    PlainTopics,
    ExactlyOnce,
    Steps,
    Tenants,
    Locks,
    Keys,
    Configuration,
    RateLimits,
    Elections,
):
    pass


class Python(Guides, Stage):
    build = staticmethod(languages.build_python)

    @runs("elections#elect-a-leader", "elections#join-a-service")
    def test_a_copy_of_sigterm_does_not_interrupt_a_release(self, elect, join):
        candidate = self.start(elect)
        candidate.until_printed("leading")
        candidate.stop_with_many_signals()

        is_serving, has_ended = threading.Event(), threading.Event()
        member = self.start(join, serve=lambda: (is_serving.set(), has_ended.wait()))
        self.addCleanup(has_ended.set)
        member.until("the server runs", is_serving.is_set)
        member.stop_with_many_signals()
        self.assertEqual(self.q.call("LOCKS"), [])


class TypeScript(Guides, Stage):
    build = staticmethod(languages.build_typescript)


class Go(Guides, Stage):
    build = staticmethod(languages.build_go)
