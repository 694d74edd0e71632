"""What only Python's apps have. tests/libraries/apps checks the rules that all libraries share."""

import asyncio
import contextlib
import contextvars
import http.client
import logging
import sys
import threading
from unittest import mock

import quorate
from nodes import PATIENCE, free_port, poll
from proxy import RefusingProxy

from .test_tasks import TaskTest


def probe(port, path):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


class AppTest(TaskTest):
    def app_with(self, handler=lambda job: job.data, **options):
        app = quorate.App()
        self.assertIs(app.handler(self.task, **options)(handler), handler)
        return app

    def test_bad_input_names_its_task(self) -> None:
        async def awaiting(job):
            pass

        def scheduled(*tasks, body=1, **options):
            app = self.app_with()
            for task in tasks:
                app.schedule(task, "daily", body, **options)
            return app

        for text, make in {
            "needs an AsyncApp": lambda: self.app_with(awaiting),
            "must be a function": lambda: self.app_with(7),
            "concurrency must be": lambda: self.app_with(concurrency=0),
            "time_limit": lambda: self.app_with(time_limit="soon"),
            "no handler": lambda: scheduled(self.declare("other"), every=1),
            "two schedules": lambda: scheduled(self.task, self.task, every=1),
            "five fields": lambda: scheduled(self.task, cron="0 3"),
            "the body": lambda: scheduled(self.task, body=object(), every=1),
        }.items():
            with self.subTest(text):
                with self.assertRaisesRegex((TypeError, quorate.UsageError), text) as caught:
                    make().run_until_empty(self.q)
                self.assertIn(self.name, str(caught.exception))

    def test_bad_options_leave_the_app_usable(self) -> None:
        app = self.app_with()
        self.assertRaisesRegex(quorate.UsageError, "no handler", quorate.App().run, self.q)
        self.assertRaisesRegex(TypeError, "needs a quorate.Client", app.run, quorate.AsyncClient())
        for name, value in ("only", []), ("concurrency", 0), ("health_address", 80), ("health_address", "h"):
            self.assertRaisesRegex(quorate.UsageError, name, app.run, self.q, **{name: value})
        with app.running(self.q, only=self.task):
            self.assertRaisesRegex(quorate.UsageError, "already running", app.run, self.q)
            self.assertRaisesRegex(
                quorate.UsageError, "before the app runs", app.handler(self.declare("2")), id
            )
            self.assertEqual(self.jobs.submit(7).result(PATIENCE), 7)
        self.assertEqual(
            app.health(), quorate.Health(alive=False, ready=False, reason="the app is not running")
        )

    def test_an_early_stop_ends_run_but_not_a_test(self) -> None:
        app, job = self.app_with(), self.jobs.submit(7)
        app.stop()
        app.run(self.q)
        self.assertEqual(job.state(), "ready")
        app.stop()
        app.run_until_empty(self.q)
        self.assertEqual(job.result(0), 7)

    def test_threads_grow_neither_with_tasks_nor_with_schedules(self) -> None:
        # These are more waiting requests than one connection allows.
        app, tasks, before = quorate.App(), [self.declare(str(n)) for n in range(520)], threading.enumerate()
        for task in tasks:
            app.handler(task)(lambda job: job.data)
        for task in tasks[:30]:
            app.schedule(task, "rare", 0, every=86_400_000)

        def new_threads():
            return set(threading.enumerate()) - set(before)

        with app.running(self.q, concurrency=8):
            poll("the set-up", lambda: app.health().ready and self.q.schedules(tasks[29].topic))
            self.assertEqual(self.q.task(tasks[-1]).submit(7).result(PATIENCE), 7)
            self.assertLessEqual(len(new_threads()), 8 + 5)
        poll("the end of all threads", lambda: not new_threads())

    def test_an_interrupt_in_the_background_is_logged_and_ends_the_app(self) -> None:
        def interrupt(job):
            raise KeyboardInterrupt

        app = self.app_with(interrupt)
        for running in self.jobs.worker()(interrupt).running(), app.running(self.q):
            with self.assertLogs("quorate", "ERROR") as logs, self.assertRaises(KeyboardInterrupt), running:
                self.jobs.submit(1)
                poll("the log", lambda: any("has ended: KeyboardInterrupt()" in line for line in logs.output))
                self.assertFalse(app.health().alive)
                self.assertEqual(app.why_not_alive(), app.health().reason)

    def test_sys_exit_in_a_step_is_its_failure(self) -> None:
        def handle(job):
            with contextlib.suppress(quorate.StepFailedError):
                job.step("parse", lambda: sys.exit(2))
            return "undone"

        self.q.configure_topic(self.task.topic, max_failures=1)
        job = self.jobs.submit(1)
        with self.assertLogs("quorate", "WARNING"):
            self.app_with(handle).run_until_empty(self.q)
        self.assertEqual(job.result(0), "undone")

    def test_a_plain_topic_has_its_options_and_schedules(self) -> None:
        app, seen = quorate.App(), []
        app.handler(self.name, json=True)(lambda job: seen.append(job.data))
        app.schedule(self.name, "tick", {"n": 1}, every=0.1)
        self.assertRaisesRegex(
            quorate.UsageError, "two handlers", app.handler(self.name, group="default"), id
        )
        self.assertRaisesRegex(quorate.UsageError, "plain topics", app.handler(self.task, group="audit"), id)
        with app.running(self.q, only=self.name):
            poll("the scheduled job", lambda: {"n": 1} in seen)
        self.assertEqual(app.tasks, ())

    def test_on_outcome_waits_for_the_commit_and_may_call_the_client(self) -> None:
        proxy = RefusingProxy(self.cluster.nodes[0].port, "RESULT", "BUSY", "too many requests")
        self.addCleanup(proxy.close)
        started = []

        def handle(job):
            job.on_outcome(lambda error: job.client.increment(f"{self.name}:{error}"))
            started.append(job.data)

        with self.app_with(handle).running(self.connect(f"quorate://{proxy.address}")):
            for body in range(3):
                self.jobs.submit(body)
            poll("all handlers", lambda: len(started) == 3)
            self.assertIsNone(self.q.get(f"{self.name}:None"))
            proxy.is_refusing = False
        self.assertEqual(self.q.get(f"{self.name}:None"), b"3")

    def test_a_test_forgives_a_failure_that_a_retry_has_repaired(self) -> None:
        self.q.configure_topic(self.name, backoff=[0])
        first = self.jobs.submit(1, key="k")
        self.jobs.submit(2, key="k")
        with self.assertLogs("quorate", "ERROR"):
            self.app_with(lambda job: 1 // (job.failures + job.data - 1)).run_until_empty(self.q)
        self.assertEqual(first.result(0), 1)

    def test_a_handler_that_waits_for_a_result_lends_its_slot(self) -> None:
        app, orders, parts = quorate.App(), self.task, self.declare("parts")
        app.handler(parts)(lambda job: job.data * 2)
        app.handler(orders)(lambda job: self.q.task(parts).submit(job.data).result())
        with app.running(self.q):
            self.assertEqual(self.q.task(orders).submit(7).result(PATIENCE), 14)

    def test_a_slot_stays_lent_until_the_last_of_several_results(self) -> None:
        app, parts = quorate.AsyncApp(), self.declare("parts")

        async def run() -> object:
            async with quorate.AsyncClient(self.url) as q:

                @app.handler(parts)
                async def double(job: quorate.AsyncTaskJob[int]) -> int:
                    return job.data * 2

                @app.handler(self.task)
                async def add(job: quorate.AsyncTaskJob[int]) -> int:
                    handles = [await q.task(parts).submit(part, key="in turn") for part in range(job.data)]
                    return sum(await asyncio.gather(*(handle.result() for handle in handles)))

                async with app.running(q):
                    return await (await q.task(self.task).submit(9)).result(PATIENCE)

        self.assertEqual(asyncio.run(run()), 72)

    def test_probes_answer_beside_a_blocked_event_loop(self) -> None:
        app, port, found = quorate.AsyncApp(), free_port(), []

        @app.handler(self.task, time_limit=600)
        async def block(job):
            found.extend(probe(port, path)[0] for path in ("/livez", "/readyz"))
            with mock.patch("quorate._app.run._BLOCKED_FOR_MAX", -600):
                found.append(probe(port, "/livez"))
            app.stop()

        async def run():
            async with quorate.AsyncClient(self.url) as q:
                await app.run(q, health_address=f"127.0.0.1:{port}")

        job = self.jobs.submit(1)
        asyncio.run(run())
        reason = f"the event loop is blocked beyond the time limit of job {job.id} of {self.name!r}\n"
        self.assertEqual(found, [200, 503, (503, reason)])
        self.assertRaises(ConnectionRefusedError, probe, port, "/livez")

    def test_a_cancelled_run_requeues_its_jobs_and_leaves_no_task(self) -> None:
        app = quorate.AsyncApp()
        app.schedule(self.task, "rare", 0, every=86_400_000)

        async def run():
            async with quorate.AsyncClient(self.url) as q:

                @app.handler(self.task)
                async def hang(job):
                    running.cancel()
                    await asyncio.Event().wait()

                running = asyncio.create_task(app.run(q))
                await asyncio.wait([running])
            return len(asyncio.all_tasks())

        job = self.jobs.submit(1)
        self.assertEqual((asyncio.run(run()), job.state(), job.info().failures), (1, "ready", 0))


class TaskJobTest(TaskTest):
    def test_a_plain_worker_logs_its_last_retry_with_the_variables_of_hooks(self) -> None:
        tag, records = contextvars.ContextVar("tag", default=None), []

        class Tagging(quorate.Hook):
            @contextlib.contextmanager
            def around_handle(self, job):
                token = tag.set(job.body)
                try:
                    yield
                finally:
                    tag.reset(token)

        @self.q.worker(self.name)
        def worker(job):
            raise quorate.Retry(0)

        def note(record):
            records.append((record.levelname, record.exc_info[0], tag.get()))

        self.q.add_hook(Tagging())
        self.q.configure_topic(self.name, max_failures=3)
        self.q.publish(self.name, "7")
        with mock.patch.object(logging.getLogger("quorate"), "filters", [note]):
            worker.run_until_empty()
        self.assertEqual(records, [("ERROR", quorate.Retry, b"7")])

    def test_unique_goes_neither_with_a_name_nor_in_a_spawn(self) -> None:
        self.assertRaisesRegex(quorate.UsageError, "both name", self.jobs.submit, 1, name="a", unique="a")
        self.assertEqual([self.jobs.submit(body, unique="a").duplicate for body in (1, 2)], [False, True])
        worker = self.jobs.worker()(lambda job: job.spawn("child", self.task, 1, unique="a"))
        with self.assertLogs("quorate"):
            self.assertRaisesRegex(TypeError, "job.transaction.submit", worker.run_until_empty)

    def test_a_scheduled_time_is_not_passed_on_and_a_wrong_one_is_none(self) -> None:
        found = []
        for text in "1772334000123", "soon", "9" * 30:
            self.q.publish(self.name, "1", headers={"quorate-scheduled": text})
        self.jobs.submit(1, headers={"quorate-scheduled": 1})
        worker = self.jobs.worker()(lambda job: found.append((str(job.scheduled_at), *job.headers)))
        worker.run_until_empty()
        expected = [("2026-03-01 03:00:00.123000+00:00",), ("None",), ("None",), ("None", "quorate-result")]
        self.assertEqual(found, expected)

    def test_only_a_first_use_and_a_ttl_wait_for_the_check_of_a_topic(self) -> None:
        proxy = RefusingProxy(self.cluster.nodes[0].port, "QINFO", "ERR", "no answer")
        self.addCleanup(proxy.close)
        q = self.connect(f"quorate://{proxy.address}")

        def commit(**options):
            q.commit(quorate.Transaction().submit(self.task, 1, **options))

        self.assertRaises(quorate.RefusedError, commit)
        proxy.is_refusing = False
        commit()
        proxy.is_refusing = True
        with self.assertLogs("quorate", "WARNING"):
            commit()
        proxy.is_refusing = False
        commit()
        proxy.is_refusing = True
        self.assertRaises(quorate.RefusedError, commit, ttl=60)
        self.assertEqual(self.stored_messages(self.name), 3)
