"""Tasks with types that need no Pydantic: the set-up, results, children and the inbox."""

import asyncio
import contextlib
import json
import shlex
from typing import Any
from unittest import mock

import quorate
from nodes import PATIENCE, at_once, poll
from proxy import RecordingProxy, RefusingProxy
from quorate._jobs.format import child_identity, result_key, uuid_of
from quorate._protocol.ports import clock

from . import REPOSITORY
from .support import NodeTest, next_line, shared_node

DAY = 86_400


class TaskTest(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.task = self.declare()
        self.jobs = self.q.task(self.task)

    def declare(self, suffix="", body=Any, result=Any, **options):
        return quorate.Task(self.name + suffix, body, result, **{"keep": DAY, "message": str} | options)

    def through(self, proxy):
        self.addCleanup(proxy.close)
        return self.connect(f"quorate://{proxy.address}").task(self.task)

    def assert_set_up(self, task) -> None:
        info = self.q.call("QINFO", task.topic)
        self.assertEqual((info["retention"], info["on_expiry"]), ([DAY * 1000] * 2, b"dead"), task)

    def assert_dead(self, handle, reason) -> None:
        self.assertRaisesRegex(quorate.JobFailedError, reason, handle.result, 0)


class SetupTest(TaskTest):
    def test_each_way_to_a_first_job_sets_the_topic_up(self) -> None:
        tasks = a, b, c, d, e = [self.declare(suffix) for suffix in "abcde"]

        @self.jobs.worker()
        def worker(job):
            job.spawn("child", a, 1)
            job.transaction.submit(b, 1)
            job.step("step", lambda: len(job.transaction.submit(c, 1)))

        self.jobs.submit(1)
        self.assert_set_up(self.task)
        worker.run_until_empty()
        self.q.commit(quorate.Transaction().submit(d, 1))
        scheduled = self.q.task(e).worker()(lambda job: job.data)
        scheduled.schedule("often", [7], every=0.05)
        with scheduled.running():
            events = poll("a scheduled job", lambda: list(self.q.history(e.topic)))
        self.assertEqual(events[0].result, b"json:[7]")
        for task in tasks:
            self.assert_set_up(task)

    def test_callers_share_one_set_up_and_repeat_it_after_qdel(self) -> None:
        jobs = self.through(proxy := RecordingProxy(self.cluster.nodes[0].port))
        at_once(jobs.submit, range(8))
        self.connect(f"quorate://{proxy.address}").task(self.task).submit(1)
        self.assertEqual(sum("ATLEAST" in words for words in proxy.requests), 1)
        self.q.call("QDEL", self.name)
        jobs.submit(1)
        self.assert_set_up(self.task)
        for _ in range(2):
            self.q.call("QDEL", self.name)
            self.q.commit(quorate.Transaction().submit(self.task, 1))
            self.assert_set_up(self.task)

    def test_a_job_that_arrives_during_a_check_needs_no_further_one(self) -> None:
        async def main():
            async with quorate.AsyncClient(self.url) as q:
                jobs, setup = q.task(self.task), q._core.setups.of(self.task._retention)
                await jobs.submit(1)

                async def slow_info(until):
                    await asyncio.wait_for(jobs.submit(2), PATIENCE)
                    return await q.call("QINFO", self.name)

                with mock.patch.object(setup, "_info", side_effect=slow_info) as info:
                    await setup.ensure(PATIENCE, clock())
                self.assertEqual(info.call_count, 1)

        asyncio.run(main())

    def test_a_running_worker_repeats_it_before_a_job_ends(self) -> None:
        self.start_worker(self.jobs.worker()(lambda job: job.data))
        self.jobs.submit(1).result(PATIENCE)
        self.q.configure_topic(self.name, dedup=0.001)
        handle = self.jobs.job(self.q.publish(self.name, "2", name="order:7"))
        self.assertEqual(handle.result(PATIENCE), 2)
        self.assert_set_up(self.task)
        self.assertTrue(self.jobs.submit(3, name="order:7").duplicate)

    def test_the_history_of_an_operator_stays_with_a_warning(self) -> None:
        for setting, history, text in (
            (False, True, "switched it off"),
            ((5, 1), True, "only 5"),
            ((5, 1), False, "bodies"),
        ):
            task = self.declare(text, history=history)
            self.q.configure_topic(task.topic, history=setting)
            with self.assertLogs("quorate", "WARNING") as logs:
                for number in range(2):
                    self.q.task(task).submit(number)
            self.assertEqual([text in line.rpartition("'")[2] for line in logs.output], [True])

    def test_a_user_without_the_right_gets_the_command(self) -> None:
        self.cluster = cluster = shared_node(is_secure=True)
        login = cluster.add_user("narrow", self.name)
        cluster.call("ACL", "SETUSER", "narrow", "-qset")
        q = self.connect(f"quorates://{login}localhost:{cluster.nodes[0].port}", ca_file=cluster.ca_file)
        jobs = q.task(self.task)
        self.assertRaisesRegex(quorate.AuthError, "run: quorate QSET", jobs.worker()(print).run)
        with self.assertRaises(quorate.AuthError) as caught:
            jobs.submit(1)
        self.assertEqual(self.stored_messages(self.name), 0)
        cluster.call(*shlex.split(str(caught.exception).partition("run: quorate ")[2]))
        self.assertFalse(jobs.submit(1).duplicate)

    def test_a_result_that_the_user_may_not_read_is_not_gone(self) -> None:
        self.cluster = cluster = shared_node(is_secure=True)
        login = cluster.add_user("blind", self.name)
        cluster.call("ACL", "SETUSER", "blind", "-qhistory")
        q = self.connect(f"quorates://{login}localhost:{cluster.nodes[0].port}", ca_file=cluster.ca_file)
        handle = q.task(self.task).submit(1)
        large = q.task(self.task).submit(70_000)
        q.task(self.task).worker()(lambda job: "x" * job.data).run_until_empty()
        self.assertEqual(handle.result(0), "x")
        q.delete(result_key(self.name.encode(), large.id))
        self.assertRaisesRegex(quorate.AuthError, "qhistory", large.result, 0)

    def test_a_worker_on_a_full_node_starts_and_tries_again(self) -> None:
        jobs = self.through(
            proxy := RefusingProxy(self.cluster.nodes[0].port, "ATLEAST", "OOM", "it is full")
        )
        handle = self.jobs.job(self.q.publish(self.name, "1"))
        self.start_worker(jobs.worker()(lambda job: job.failures))
        self.assertIn("it is full", poll("the job returns", lambda: handle.info().reason))
        proxy.is_refusing = False
        handle.retry()
        self.assertEqual(handle.result(PATIENCE), 0)


class SafetyTest(TaskTest):
    def test_a_result_has_a_key_unless_its_event_holds_it(self) -> None:
        private = self.declare("private", history=False)
        for task, size, lifetime in (self.task, 1, None), (self.task, 70_000, DAY), (private, 1, DAY):
            handle = self.q.task(task).submit(size)
            with self.assertNoLogs("quorate", "WARNING"):
                self.q.task(task).worker()(lambda job: "x" * job.data).run_until_empty()
            key = result_key(handle.topic, handle.id)
            if lifetime:
                self.assertAlmostEqual(self.q.ttl(key), lifetime, delta=PATIENCE)
            else:
                self.assertFalse(self.q.exists(key))
            self.assertEqual(handle.result(0), "x" * size)
        self.assertEqual(list(self.q.history(private.topic)), [])

    def test_a_result_gets_a_key_if_the_history_ends_while_its_job_runs(self) -> None:
        @self.jobs.worker()
        def worker(job):
            self.q.call("QSET", self.name, "HISTORY", "OFF")
            job.transaction.increment(self.name)
            return "kept"

        handle = self.jobs.submit(1)
        worker.run_until_empty()
        self.assertEqual((handle.result(0), self.q.get(self.name)), ("kept", b"1"))

    def test_commits_are_strict_and_values_exact_with_any_client(self) -> None:
        @self.jobs.worker()
        def worker(job):
            self.assertRaises(TypeError, job.set_progress, (1,))
            self.assertRaises(TypeError, job.transaction.publish, self.name, (1,), json=True)
            if job.data == "step":
                job.step("pair", lambda: (1, 2))
            job.transaction.set(self.name, "text").increment(self.name)
            return {7: 1} if job.data == "result" else None

        step, result, _ = map(self.jobs.submit, ["step", "result", "commit"])
        self.assertRaises(quorate.RefusedError, worker.run_until_empty)
        half = quorate.Transaction().submit(self.task, 1).set(self.name, "text").increment(self.name)
        self.assertRaises(quorate.RefusedError, self.q.commit, half)
        self.assertIsNone(self.q.get(self.name))
        self.assert_dead(step, "'pair' is not plain JSON.*returns=")
        self.assert_dead(result, "key of type int")

    def test_a_commit_across_shards_makes_a_dead_letter_and_no_compensation(self) -> None:
        cluster = shared_node(is_secure=True)
        login = cluster.add_user("tasks", "")
        q = self.connect(f"quorates://{login}localhost:{cluster.nodes[0].port}", ca_file=cluster.ca_file)
        jobs = q.task(quorate.Task("{tasks}far", str, None, keep=DAY))

        def touch(job):
            for name in map(str, range(16)):
                if "lock" in job.data:
                    job.lock(name)
                elif "spawn" in job.data:
                    job.spawn(name, self.declare(name), 1)
                else:
                    job.transaction.set(name, 1)

        @jobs.worker()
        def worker(job):
            with contextlib.suppress(quorate.StepFailedError):
                job.step("far", lambda: touch(job)) if "step" in job.data else touch(job)

        handles = list(map(jobs.submit, ["commit", "step", "spawn", "lock", "lock in a step"]))
        worker.run_until_empty()
        for handle in handles:
            self.assert_dead(handle, "{tasks}")

    def test_a_job_lock_in_a_with_statement_gets_advice(self) -> None:
        jobs = self.q.task(quorate.Task(self.name, int, None, keep=DAY))

        @jobs.worker()
        def worker(job):
            with job.lock(self.name):
                pass

        jobs.submit(1)
        self.assertRaisesRegex(quorate.UsageError, "^call job.lock without `with`", worker.run_until_empty)

    def test_an_unreadable_value_fails_the_delivery_and_runs_nothing_again(self) -> None:
        def deploy(kind):
            def handler(job):
                with contextlib.suppress(Exception):
                    job.step("pay", lambda: runs.append(1) or "paid", returns=kind)
                return job.receive("go")

            return self.jobs.worker()(handler)

        runs, handle = [], self.jobs.submit(1)
        deploy(str).run_until_empty()
        handle.send("go")
        self.assertRaisesRegex(quorate.UsageError, "'pay' cannot be read as int", deploy(int).run_until_empty)
        handle.retry()
        deploy(str).run_until_empty()
        self.assertEqual((handle.result(0), runs), ("go", [1]))
        garbled = self.q.submit(self.name, "no JSON")
        deploy(str).run_until_empty(raise_errors=False)
        self.assertEqual(garbled.history()[-1].outcome, "failed")

    def test_a_missing_await_raises_before_the_next_step(self) -> None:
        async def main():
            async with quorate.AsyncClient(self.url) as q:

                @q.task(self.task).worker()
                async def worker(job):
                    with contextlib.closing(job.receive("approval")) as call:
                        if call:
                            await job.step("pay", lambda: paid.append(1))

                handle = await q.task(self.task).submit(1)
                await worker.run_until_empty()
                await handle.result(0)

        paid = []
        self.assertRaisesRegex(quorate.JobFailedError, "without await", asyncio.run, main())
        self.assertEqual(paid, [])

    def test_progress_does_not_go_back_in_a_replay(self) -> None:
        jobs = self.through(proxy := RecordingProxy(self.cluster.nodes[0].port))
        parts = self.declare("parts")

        @jobs.worker()
        def worker(job):
            children = job.spawn_many("part", parts, [1, 2])
            for number in 9, 8, 7:
                job.set_progress(number)
                job.sleep(f"nap {number}", DAY)
            for number, child in zip((6, 5), children, strict=True):
                job.set_progress(number)
                child.result()
            job.set_progress(4)

        handle = self.jobs.submit("")
        for number in 9, 8, 7, 6, 5:
            worker.run_until_empty()
            self.assertEqual(handle.progress(), number)
            if number > 6:
                handle.signal(f"nap {number}")
            else:
                (part,) = self.q.fetch(parts.topic)
                self.q.call("ACK", parts.topic, part.id, "RESULT", "json:null")
        worker.run_until_empty()
        writes = [words[words.index("SET") + 2] for words in proxy.requests if "JOB" in words]
        self.assertEqual(writes, [f"json:{number}" for number in range(9, 3, -1)])

    def test_bad_arguments_say_what_is_wrong(self) -> None:
        for text, call in {
            "400 days": lambda: self.declare(keep=401 * DAY),
            "above 0": lambda: self.declare(keep=0),
            "quorate.Task, not str": lambda: self.q.task(self.name),
            "no option 'id'": lambda: self.jobs.submit(1, id="a"),
            "name must be a str": lambda: self.jobs.submit(1, name=7),
            "no valid str: expected str, got int": lambda: self.jobs.job(1).send(7),
            "cannot be None": lambda: self.q.task(self.declare(message=Any)).job(1).send(None),
            "dead letters": lambda: self.declare(".dlq"),
            "AsyncClient": lambda: self.jobs.worker()(asyncio.sleep),
        }.items():
            self.assertRaisesRegex((TypeError, quorate.UsageError), text, call)
        self.assertFalse(self.q.task(self.declare(keep=400 * DAY)).submit(1).duplicate)

    def test_a_call_that_gets_a_task_in_place_of_its_topic_says_what_to_pass(self) -> None:
        for call in (
            lambda: self.q.configure_topic(self.task, max_failures=3),
            lambda: self.q.publish(self.task, "body"),
            lambda: self.q.worker(self.task)(print),
        ):
            self.assertRaisesRegex(TypeError, r"not Task; pass task\.topic", call)
        self.q.configure_topic(self.task.topic, max_failures=3)

    def test_simple_types_need_no_pydantic(self) -> None:
        program = self.start_program("""
sys.modules["pydantic"] = None
jobs = q.task(quorate.Task(name, str, int, keep=60))
handle = jobs.submit("abc")
jobs.worker()(lambda job: len(job.data)).run_until_empty()
print(handle.result())
for call in lambda: jobs.submit(1), lambda: quorate.Task(name, list[int], int, keep=60):
    try:
        call()
    except Exception as error:
        print(error)
""")
        for text in "3", "no valid str", "install quorate[pydantic]":
            self.assertIn(text, next_line(program))


class WrapperTest(TaskTest):
    def result_of(self, handler) -> Any:
        handle = self.jobs.submit(1)
        self.jobs.worker()(handler).run_until_empty()
        return handle.result(0)

    def test_a_wrapper_may_assign_the_client_and_the_scheduled_time(self) -> None:
        def handler(job):
            with mock.patch.object(job, "client"), mock.patch.object(job, "scheduled_at"):
                pass
            self.assertEqual((job.client, job.scheduled_at), (self.q, None))
            job.client, job.scheduled_at = "own", "soon"
            return [job.client, job.scheduled_at]

        self.assertEqual(self.result_of(handler), ["own", "soon"])

    def test_a_class_may_have_its_own_client_and_scheduled_time(self) -> None:
        for own in "own", property(lambda job: "own"):
            with mock.patch.multiple(quorate.TaskJob, client=own, scheduled_at=own, create=True):
                self.assertEqual(self.result_of(lambda job: [job.client, job.scheduled_at]), ["own", "own"])

    def test_a_mock_of_a_job_has_a_client_and_a_scheduled_time(self) -> None:
        for kind in quorate.TaskJob, quorate.AsyncTaskJob:
            job = mock.Mock(spec_set=kind, client="own", scheduled_at="soon")
            self.assertEqual((job.client, job.scheduled_at), ("own", "soon"))


class FamilyTest(TaskTest):
    def test_the_vectors_of_identities(self) -> None:
        for case in json.loads((REPOSITORY / "tests/data/child_identities.json").read_bytes())["cases"]:
            identity = uuid_of(
                *(case[part].encode() for part in ("salt", "topic", "group", "first_id"))
            ).encode()
            for name in case["names"]:
                identity = child_identity(identity, name.encode())
            key = uuid_of(identity, *(case[part].encode() for part in ("child_topic", "group", "label")))
            self.assertEqual((identity.decode(), key), (case["identity"], case["key"]))

    def test_the_key_of_a_grandchild_follows_from_names_after_its_parents_have_ended(self) -> None:
        @self.jobs.worker()
        def worker(job):
            self.assertNotIn("quorate-identity", job.headers)
            return job.spawn(*job.data[:1], self.task if job.data[1:] else leaves, job.data[1:]).id

        leaves, root = self.declare("leaves"), self.jobs.submit(["child", "grandchild"])
        (row,) = self.q.call("FETCH", self.name, "FULL")
        self.q.call("NACK", self.name, root.id, "KEEP")
        worker.run_until_empty()
        self.q.worker(leaves.topic)(lambda job: job.idempotency_key("pay")).run_until_empty()
        identity = uuid_of(b"%d" % row["salt"], root.topic, b"default", b"%d" % root.id).encode()
        identity = child_identity(child_identity(identity, b"child"), b"grandchild")
        leaf = self.q.task(leaves).job(self.jobs.job(root.result(0)).result(0))
        self.assertEqual(leaf.result(0), uuid_of(identity, leaf.topic, b"default", b"pay"))

    def test_copied_headers_do_not_give_two_jobs_one_key(self) -> None:
        first, second = (self.jobs.submit(1, headers={"quorate-identity": "copied"}) for _ in range(2))
        self.jobs.worker()(lambda job: job.idempotency_key("pay")).run_until_empty()
        self.assertNotEqual(first.result(0), second.result(0))

    def test_a_cancellation_removes_open_and_dead_children(self) -> None:
        @self.jobs.worker()
        def worker(job):
            if job.data == "dead":
                raise quorate.Reject("no")
            if job.data == "parent":
                job.join(job.spawn_many("child", self.task, ["dead", "open"]))
            job.receive("never")

        handle = self.jobs.submit("parent")
        worker.run_until_empty()
        topics = self.name, f"{self.name}.dlq"
        self.assertEqual(list(map(self.stored_messages, topics)), [2, 1])
        self.assertTrue(handle.cancel())
        self.assertEqual(list(map(self.stored_messages, topics)), [0, 0])


class InboxTest(TaskTest):
    def test_each_replay_gets_the_same_messages_in_order(self) -> None:
        worker = self.jobs.worker()(lambda job: [job.receive(str(number)) for number in range(14)])
        handle = self.jobs.submit(1)
        self.assertEqual([handle.send(text, id="0") for text in ("early", "again")], [True, False])
        handle.time_out_receive()
        # With so many entries, the worker's cache takes part.
        for text in "abcdefghijk":
            worker.run_until_empty()
            handle.send(text)
        self.q.commit(
            quorate.Transaction().send(self.task, handle.id, "last").send(self.task, handle.id, "unread")
        )
        self.assertEqual(handle.info().unread, 3)
        worker.run_until_empty()
        self.assertEqual(handle.result(0), ["early", None, *"abcdefghijk", "last"])
        (event,) = handle.history()
        self.assertEqual(
            (event.unread, {it.kind for it in event.entries if it.name == b"0"}), (1, {"message", "receive"})
        )
        self.assertRaises(quorate.JobGoneError, handle.send, "late")

    def test_a_message_after_a_timeout_goes_to_the_next_receive(self) -> None:
        def handler(job):
            first = job.receive("a", timeout=-1)
            job.set_progress("timed out")
            return [first, job.receive("b")]

        handle = self.jobs.submit(1)
        self.start_worker(self.jobs.worker()(handler))
        poll("the timeout", handle.progress)
        handle.send("late")
        self.assertEqual(handle.result(PATIENCE), [None, "late"])
