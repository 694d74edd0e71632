"""Runs the programs that people copy where they can lose or double a payment.

The cluster has five nodes and four shards, so ids repeat among topics, and some nodes lack shards.
Senders repeat their requests, and the bank loses replies.

It needs examples/shop/requirements.txt, and the built examples/node.
"""

import atexit
import collections
import contextlib
import functools
import importlib
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import urllib.request
from datetime import timedelta
from pathlib import Path
from unittest import mock

from fastapi.testclient import TestClient

import quorate
from nodes import PATIENCE, Cluster, at_once, clean_environment, fields, poll

from . import test_manual
from .manual import ROOT, PageTest
from .support import next_line, server

TAGS = "{b}", "{c}", "{d}", "{a}"
"""One for each shard."""
HOUR_MS = 3_600_000


@functools.cache
def shared_cluster():
    # With the longest timeout, a busy machine causes no election.
    cluster = Cluster(server(), "--min-election-timeout=3s", size=5, shards=4)
    atexit.register(cluster.close)
    return cluster


class Bank:
    """Acts once for each idempotency key. The reply to the first call with a key gets lost."""

    def __init__(self):
        self._actions = {}
        self._mutex = threading.Lock()

    def does(self, action):
        """Returns a function whose last positional argument, or else a named one, is the key."""

        def call(*arguments, idempotency_key=None, token=None):
            key = idempotency_key or arguments[-1]
            with self._mutex:
                if key in self._actions:
                    return f"receipt for {key}"
                self._actions[key] = action
            raise ConnectionError("the reply of the bank is lost")

        return call

    def counts(self):
        return collections.Counter(self._actions.values())


class ShardedTest(PageTest):
    def setUp(self):
        super().setUp()
        self.bank = Bank()
        self.start_cluster()
        at_once(lambda row: self.q.call("QDEL", row["topic"]), self.q.call("QLIST"))
        self.q.call("FLUSHALL")

    def start_cluster(self, nodes=None):
        self.cluster = shared_cluster()
        self.url = "quorate://" + ",".join(node.address for node in self.cluster.nodes)
        self.q = self.connect(self.url, strict=True)


class ReadmeTest(ShardedTest):
    test_the_readme = test_manual.ManualTest.test_the_readme


class PaymentsTest(ShardedTest):
    def example(self, page, heading):
        section = (ROOT / "docs/coding" / page).read_text().split(f"\n## {heading}\n")[1]
        return re.sub(r'quorate://[^"]+', self.url, re.search(r"(?s)```python\n(.*?)```", section)[1])

    def run_source(self, source, **names):
        names = {"q": self.q, "quorate": quorate, "timedelta": timedelta, "print": lambda *_: None} | names
        exec(source, names)
        if names["q"] is not self.q:
            self.addCleanup(names["q"].close)
        return names

    def load_shop(self, tag="{shop}"):
        """Imports a copy of the example, with another tag in its names and with the test's bank."""
        name = f"shop_{os.urandom(4).hex()}"
        with tempfile.TemporaryDirectory() as directory:
            for file in shutil.copytree(ROOT / "examples/shop/shop", Path(directory, name)).glob("*.py"):
                file.write_text(file.read_text().replace("{shop}", tag))
            with (
                mock.patch.dict(os.environ, QUORATE_URL=self.url),
                mock.patch("sys.path", [directory, *sys.path]),
                mock.patch("logging.basicConfig"),
                mock.patch("sentry_sdk.init"),
            ):
                self.addCleanup(importlib.import_module(f"{name}.web").q.close)
        shop = sys.modules[name]
        shop.bank.charge, shop.bank.refund = self.bank.does("charge"), self.bank.does("refund")
        shop.services.send_mail = mock.Mock()
        return shop

    def start_app(self, app, q, **options):
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        stack.enter_context(app.running(q, **options))

    def start_shop(self, shop):
        self.start_app(shop.app, shop.web.q, concurrency=4)

    def jobs_with_equal_ids(self, topics, body):
        """Leaves one job in each topic, of which at least two have the same id."""

        def submit(topic):
            return self.q.submit(topic, body, json=True)

        def catch_up():
            jobs.sort(key=lambda job: job.id)
            behind, ahead = min(itertools.pairwise(jobs), key=lambda pair: pair[1].id - pair[0].id)
            if behind.id != ahead.id:
                jobs[jobs.index(behind)] = submit(behind.topic)
            return behind.id == ahead.id

        def prepare(job):
            self.q.remove_jobs(job.topic, *[it.id for it in self.q.jobs(job.topic) if it.id != job.id])
            # A lost reply makes a dead letter, whose retry has another `id`.
            self.q.configure_topic(job.topic, max_failures=1)

        jobs = at_once(submit, topics)
        poll("two jobs have the same id", catch_up)
        at_once(prepare, jobs)
        return jobs

    def finish(self, jobs):
        """Retries dead jobs until all are done, and returns their results."""

        def result(job):
            try:
                return [job.result(PATIENCE)]
            except quorate.JobFailedError:
                job.retry()
                return None

        return at_once(lambda job: poll(f"{job} is done", lambda: result(job))[0], jobs)

    def run_in_each_shard(self, page, heading, body="", **functions):
        """Copies the task of a guide to a topic in each shard, and runs one job on each."""
        source = re.sub(r"(?m)^(q\.task|app\.run)\(.*", "", self.example(page, heading))
        copies = [re.sub(r'Task\("(\{\w+\})?', f'Task("{tag}', source) for tag in TAGS]
        jobs = self.jobs_with_equal_ids([re.search(r'Task\("(.*?)"', copy)[1] for copy in copies], body)
        at_once(lambda job: job.signal("cooling off"), jobs)
        for copy in copies:
            names = self.run_source(copy)
            names.update(functions)
            self.start_app(names["app"], names["q"])
        self.finish(jobs)

    def forget_ids_at_once(self, topic):
        """Unless the program sets a time, this acts as if the default 2 minutes had passed."""
        self.q.configure_topic(topic, dedup=0.001)

    def assert_ids_last(self, topic, hours):
        self.assertGreaterEqual(fields(self.cluster.call("QINFO", topic))["dedup"], hours * HOUR_MS)

    def test_safety_of_the_keys_in_the_guide_to_steps(self):
        charge, ship = self.bank.does("charge"), self.bank.does("ship")
        self.run_in_each_shard(
            "steps.md", "Store a step", {"total": 12}, charge=charge, ship=ship, Payment=str
        )
        self.assertEqual(self.bank.counts(), {"charge": 4, "ship": 4})

    def test_safety_of_the_keys_of_an_undo(self):
        def book_hotel(_):
            raise quorate.Reject("no room is free")

        functions = {"book_flight": self.bank.does("book"), "cancel_flight": self.bank.does("cancel")}
        self.run_in_each_shard("steps.md", "Undo after a failure", book_hotel=book_hotel, **functions)
        self.assertEqual(self.bank.counts(), {"book": 4, "cancel": 4})

    def test_safety_of_the_keys_in_the_guide_to_exactly_once(self):
        update = self.bank.does("update")
        self.run_in_each_shard("exactly-once.md", "If the job changes other systems", update_database=update)
        self.assertEqual(self.bank.counts(), {"update": 4})
        self.assertEqual([self.bodies(f"{tag}emails") for tag in TAGS], [['"done"']] * 4)

    def test_safety_of_the_keys_of_the_order_pipeline(self):
        shops = [self.load_shop(tag) for tag in TAGS]
        jobs = self.jobs_with_equal_ids(
            [shop.tasks.orders.topic for shop in shops], {"number": 7, "items": ["tea"]}
        )
        for job, is_approved in zip(jobs, (True, True, False, False), strict=True):
            job.signal("approval", is_approved)
        for shop in shops:
            self.start_shop(shop)
        self.assertEqual(self.finish(jobs), ["shipped", "shipped", "refunded", "refunded"])
        self.assertEqual(self.bank.counts(), {"charge": 4, "refund": 2})

    def test_safety_of_a_repeated_order(self):
        self.forget_ids_at_once("{shop}orders")
        shop = self.load_shop()
        web = TestClient(shop.web.api)

        def place():
            return self.q.job(
                shop.tasks.orders.topic, web.put("/orders/7", json={"items": ["tea"]}).json()["job"]
            )

        self.start_shop(shop)
        jobs = [place()]
        poll("the order waits for its approval", lambda: jobs[0].info().waits_for == "signal")
        jobs.append(place())
        for _ in range(2):
            web.post("/orders/7/approval", json={"approved": True})
        self.finish(jobs)
        self.assertEqual((self.bank.counts(), place().id), ({"charge": 1}, jobs[0].id))
        self.assertEqual(self.q.get_hash("{shop}totals"), {"charges": b"1", "shipped_cents": b"450"})
        self.assert_ids_last(shop.tasks.orders.topic, hours=7 * 24)

    def test_safety_of_the_repeated_requests_in_the_guides(self):
        for page, heading, topic in (
            ("steps.md", "Store a step", "orders"),
            ("steps.md", "Receive messages", "expenses"),
            ("exactly-once.md", "If a command fails", "{bank}deposits"),
            ("jobs.md", "Give a job a name", "invoices"),
            ("jobs.md", "Cancel a job and submit it again", "reminders"),
        ):
            with self.subTest(heading):
                self.forget_ids_at_once(topic)
                # Without its worker, each job stays in the topic.
                source = self.example(page, heading).replace("app.run(q)", "")
                for _ in range(2):
                    self.run_source(source)
                self.assertEqual(self.stored_messages(topic), 1)
                self.assert_ids_last(topic, hours=24)

    def check_repeated_report(self, post, path, topic, result):
        first, other, again = (post(path, key) for key in ("one", "other", "one"))
        self.assertEqual((again, other == first), (first, False))
        self.assertEqual(post(f"{path}?wait=true", "one"), result)
        self.assert_ids_last(topic, hours=1)

    def test_safety_of_a_repeated_request_to_fastapi(self):
        self.forget_ids_at_once("{shop}newsletters")
        self.start_shop(shop := self.load_shop())

        def post(path, key):
            return web.post(path, json={"text": "a b"}, headers={"Idempotency-Key": key}).json()

        with TestClient(shop.web.api) as web:
            self.check_repeated_report(post, "/newsletters", "{shop}newsletters", {"letters": 0})

    def test_safety_of_a_repeated_request_to_node(self):
        self.forget_ids_at_once("reports")
        variables = clean_environment() | {"QUORATE_URL": self.url, "PORT": "0"}
        command = ["node", ROOT / "examples/node/dist/main.js"]
        service = subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True)
        self.addCleanup(service.communicate)
        self.addCleanup(service.kill)
        address = next_line(service)
        self.assertRegex(address, "^http://127.0.0.1:", "run `npm test` in examples/node, which builds it")
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def post(path, key):
            headers = {"Content-Type": "application/json", "Idempotency-Key": key}
            request = urllib.request.Request(address + path, b'{"text": "a b"}', headers)
            with without_proxy.open(request, timeout=PATIENCE) as response:
                return json.load(response)

        self.check_repeated_report(post, "/reports", "reports", {"words": 2})
