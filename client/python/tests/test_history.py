"""Names, history, idempotency keys, the option `children`, and how long progress lasts."""

import asyncio
import json
import os
import socket
from datetime import UTC, datetime, timedelta
from unittest import mock

import quorate
from nodes import PATIENCE, poll
from quorate._jobs.format import idempotency_key
from quorate._messages import worker_name

from .manual import ROOT
from .test_jobs import JobTest

DAY = 86_400


def reject(_):
    raise quorate.Reject("no")


class NamesTest(JobTest):
    def test_safety_of_a_name_while_its_job_waits_or_is_dead(self):
        self.q.configure_topic(self.name, dedup=0.001)
        first = self.q.submit(self.name, "", name=17)
        self.q.publish(self.name, "", id="probe", delay=DAY)
        poll("the end of an id", lambda: not self.q.find_job(self.name, "probe"))
        for handler in (lambda job: job.wait_for("go"), reject):
            first.retry()
            self.work(handler)
            again = self.q.submit(self.name, "", name="17")
            self.assertEqual((first.duplicate, again.duplicate, again.id), (False, True, first.id))
            self.assertEqual(
                self.q.publish_full(self.name, "", name=17), quorate.Published(id=first.id, duplicate=True)
            )
            self.assertEqual(self.q.commit(quorate.Transaction().publish(self.name, "", name=17)), [first.id])
            self.assertEqual((self.q.find_job(self.name, 17).id, first.info().name), (first.id, b"17"))
        first.retry()
        self.work(lambda job: job.name)
        self.assertEqual(first.result(PATIENCE), b"17")
        poll("the end of the name", lambda: not self.q.find_job(self.name, 17))
        self.assertNotEqual(self.q.publish(self.name, "", name=17), first.id)

    def test_a_name_outlasts_its_job_unless_it_is_forgotten(self):
        self.q.add_hook(quorate.Hook())
        self.q.configure_topic(self.name, dedup=DAY)
        first = self.q.submit(self.name, "", name="HEADER")
        first.cancel()
        self.assertTrue(self.q.submit(self.name, "", name="HEADER").duplicate)
        first.cancel(forget_id=True, children=True)
        self.assertFalse(self.q.submit(self.name, "", name="HEADER").duplicate)

    def test_a_bad_name_or_setting_changes_nothing(self):
        def submit(**options):
            return lambda: self.q.submit(self.name, "", **options)

        def configure(history):
            return lambda: self.q.configure_topic(self.name, max_failures=3, history=history)

        for kind, text, call in (
            (quorate.RefusedError, "name is empty", submit(name="")),
            (quorate.TooLargeError, "limit of 1024", submit(name="é" * 513)),
            (quorate.RefusedError, "NAME excludes ID", submit(name="a", id="a")),
            (quorate.RefusedError, "NAME excludes ID", submit(name="a", unique="a")),
            (TypeError, "not list", submit(name=["a"])),
            (TypeError, "not NoneType", lambda: self.q.find_job(self.name, None)),
            (TypeError, r"history must be \(events, seconds\) or False", configure(True)),
            (TypeError, r"history must be \(events, seconds\) or False", configure(0)),
            (quorate.UsageError, "history must be 0 seconds or more", configure((1, -1))),
            (quorate.RefusedError, "HISTORY must be a number from 1", configure((0, 60))),
            (quorate.RefusedError, "HISTORY must be a number from 1", configure((1.5, 60))),
            (quorate.RefusedError, "time of HISTORY", configure((1, 401 * DAY))),
            (quorate.RefusedError, "failed, done", lambda: list(self.q.history(self.name, outcome="ok"))),
        ):
            self.assertRaisesRegex(kind, text, call)
        self.assertIsNone(self.q.call("QINFO", self.name))


class HistoryTest(JobTest):
    def setUp(self):
        super().setUp()
        self.q.configure_topic(self.name, history=(1e3, timedelta(days=1)), dedup=0.001, backoff=[0])

    def test_it_says_what_has_happened_and_when(self):
        @self.q.worker(self.name)
        def worker(job):
            if job.body == b"child":
                return 5
            if job.attempt == 1:
                workers.append(handle.info().worker)
                raise OSError("no bank")
            job.step("charge", lambda: "paid")
            return job.spawn("price", self.name, "child").result()

        workers, begun_at = [], datetime.now(UTC)
        handle = self.q.submit(self.name, "tea", name="o:1", tenant="acme", key="k", result_ttl=0.001)
        self.start_worker(worker)
        poll("the end", lambda: not handle.info() and not self.q.call("QFIND", self.name, "o:1"))
        found = self.q.find_job(self.name, "o:1")
        self.assertEqual((found.id, found.state(), found.duplicate), (handle.id, "done", None))
        done, failed = found.history()
        me = f"{socket.gethostname()}:{os.getpid()}"
        self.assertEqual((workers, done.worker, failed.worker), ([me], me, me))
        self.assertEqual(
            (failed.outcome, failed.attempt, failed.body, failed.entries), ("failed", 1, None, [])
        )
        self.assertRegex(failed.reason, "^OSError: no bank")
        self.assertEqual(
            (done.outcome, done.name, done.tenant, done.key, done.group, done.body, done.steps),
            ("done", b"o:1", b"acme", b"k", b"default", b"tea", 2),
        )
        self.assertEqual(
            [(it.kind, it.name, it.state, it.value) for it in done.entries],
            [("step", b"charge", "done", b'json:"paid"'), ("child", b"price", "done", b"json:5")],
        )
        for moment in (done.published_at, done.started_at, done.ended_at):
            self.assertLess(abs(moment - begun_at), timedelta(seconds=PATIENCE))
        (child,) = self.q.job(self.name, done.entries[1].id).history()
        self.assertEqual(
            child.parent, quorate.JobParent(topic=self.name.encode(), id=handle.id, name=b"price")
        )
        text = f"done at {done.ended_at:%Y-%m-%d %H:%M:%S} UTC"
        self.assertRaisesRegex(quorate.JobGoneError, f"{text}, but its result has expired", found.result)
        self.assertRaisesRegex(quorate.JobGoneError, f"{text}$", found.signal, "go")

    def test_it_is_searched_over_several_pages_and_can_be_deleted(self):
        removed = self.q.publish_many(self.name, range(250))
        self.q.remove_jobs(self.name, *removed)
        dead = self.q.submit(self.name, json.dumps("Bäckerei"), name="b", tenant="acme", key="k")
        large = self.q.submit(self.name, bytes(20_000))
        self.work(reject)

        def ids(**options):
            return [event.first_id for event in self.q.history(self.name, **options)]

        self.assertEqual(ids(outcome="removed"), removed[::-1])
        for option in ({"name": "b"}, {"tenant": "acme"}, {"key": "k"}, {"contains": "Bäckerei"}):
            self.assertEqual(ids(**option), [dead.id], option)
        (event,) = large.history()
        self.assertEqual((event.body, event.headers, event.dlq), (None, {}, f"{self.name}.dlq".encode()))
        cancelled = self.q.job(self.name, removed[0])
        self.assertEqual(cancelled.state(), "gone")
        self.assertRaisesRegex(quorate.JobGoneError, "it was removed at 20", cancelled.result)
        self.q.configure_topic(self.name, history=False)
        self.assertEqual((ids(), dead.history(), self.q.find_job(self.name, "other")), ([], [], None))

    def test_a_job_that_one_group_has_done_is_not_reported_as_removed(self):
        self.q.configure_topic(self.name, history=(10, DAY))
        for group in ("default", "audit"):
            self.q.call("GROUPADD", self.name, group)
        handle = self.q.job(self.name, self.q.publish(self.name, ""))
        self.work(lambda _: None)
        self.assertEqual((handle.cancel(), handle.state()), (True, "done"))
        self.assertRaisesRegex(quorate.JobGoneError, "it was done at 20", handle.result)

    def test_asyncio_has_the_same_calls(self):
        async def main():
            async with quorate.AsyncClient(self.url + "/1") as q:

                @q.worker(self.name)
                async def worker(job):
                    return job.idempotency_key("charge")

                await q.submit(self.name, "", name="a")
                await worker.run_until_empty()
                handle = await q.find_job(self.name, "a")
                self.assertEqual(len(await handle.result(PATIENCE)), 36)
                events = [event async for event in q.history(self.name)]
                self.assertEqual((len(events), await handle.history()), (1, events))

        asyncio.run(main())

    def test_a_long_host_name_is_cut(self):
        with mock.patch("socket.gethostname", lambda: "h" * 255):
            self.assertEqual(worker_name()[-12:], f"{'h' * 12}:{os.getpid()}".encode()[-12:])
            self.assertEqual(len(worker_name()), 128)


class IdempotencyKeyTest(JobTest):
    def test_all_libraries_make_the_same_keys(self):
        for case in json.loads((ROOT / "tests/data/idempotency_keys.json").read_bytes())["cases"]:
            topic, group, label = (case[part].encode() for part in ("topic", "group", "label"))
            key = idempotency_key(int(case["salt"]), topic, group, int(case["first_id"]), label)
            self.assertEqual(key, case["key"])

    def test_safety_of_a_key_across_a_dead_letter_and_among_groups(self):
        def handler(job):
            keys.append((job.idempotency_key("charge"), job.idempotency_key("refund")))
            reject(job)

        keys = []
        self.q.call("GROUPADD", self.name, "audit")
        handle = self.q.submit(self.name, "")
        self.work(handler)
        handle.retry()
        self.work(handler, group="default")
        self.work(handler, group="audit")
        self.assertEqual((len(keys), keys[0], len({*keys[0], *keys[2]})), (3, keys[1], 4))


class ChildrenTest(JobTest):
    def test_safety_of_one_retry_for_a_whole_pipeline(self):
        @self.q.worker(self.name)
        def worker(job):
            if job.body == b"parent":
                children = [job.spawn(name, self.name, name) for name in ("good", "dead", "removed")]
                job.join(children)
                return b" ".join(child.result() for child in children)
            job.transaction.increment_field(self.name, job.body)
            return reject(job) if is_broken and job.body != b"good" else job.body

        is_broken, parents = True, [self.q.submit(self.name, "parent") for _ in range(3)]
        worker.run_until_empty()
        dead = list(self.q.jobs(self.name, state="dead"))
        self.q.remove_jobs(self.name, *[job.first_id for job in dead if job.body == b"removed"])
        is_broken = False
        self.assertTrue(parents[0].retry(children=True))
        self.assertEqual(self.q.retry_jobs(self.name, parents[1].id, children=True), 3)
        retry = quorate.Transaction().retry_jobs(self.name, parents[2].id, children=True)
        self.assertEqual(self.q.commit(retry), [3])
        worker.run_until_empty()
        self.assertEqual([it.result(PATIENCE) for it in parents], [b"good dead removed"] * 3)
        self.assertEqual(self.q.get_hash(self.name), {"good": b"3", "dead": b"3", "removed": b"3"})

    def test_safety_of_a_child_whose_failure_was_undone(self):
        @self.q.worker(self.name)
        def worker(job):
            if job.body:
                runs.append(job.body)
            else:
                try:
                    job.spawn("hotel", self.name, "hotel").result()
                except quorate.StepFailedError:
                    job.step("cancel flight", lambda: None)
            reject(job)

        runs, trip = [], self.q.submit(self.name, "")
        worker.run_until_empty()
        self.assertEqual(self.q.retry_jobs(self.name, trip.id, children=True), 1)
        worker.run_until_empty()
        self.assertEqual(runs, [b"hotel"])

    def test_no_child_stays_if_its_parent_is_cancelled_while_it_spawns(self):
        @self.q.worker(self.name)
        def worker(job):
            for at in range(5000):
                job.spawn(str(at), children, "")

        children = f"{self.name}:children"
        for cancel in (
            lambda job: job.cancel(children=True),
            lambda job: self.q.remove_jobs(self.name, job.id, children=True),
            lambda job: self.q.commit(quorate.Transaction().remove_jobs(self.name, job.id, children=True)),
        ):
            parent = self.q.submit(self.name, "")
            with worker.running():
                poll("some children", lambda: self.stored_messages(children) > 5)
                self.assertTrue(cancel(parent))
            self.assertEqual(self.stored_messages(children), 0)

    def test_a_family_that_is_too_large_for_one_command_is_cancelled_in_parts(self):
        async def send(handle, words, *until):
            if handle.id == parent.id and b"CHILDREN" in words:
                raise quorate.TooLargeError("TOOBIG nothing was done", "TOOBIG")
            return await real_send(handle, words, *until)

        parent, real_send = self.q.submit(self.name, ""), quorate.AsyncJobHandle._send
        self.work(lambda job: job.spawn("child", self.name, "", delay=DAY).result())
        with mock.patch.object(quorate.AsyncJobHandle, "_send", send):
            self.assertTrue(parent.cancel(children=True))
        self.assertEqual(self.stored_messages(self.name), 0)
