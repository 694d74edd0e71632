"""Jobs with many entries: what a worker keeps of them, and `spawn_many`."""

import asyncio
import contextlib
from unittest import mock

import quorate
from nodes import PATIENCE, poll
from proxy import RecordingProxy, RefusingProxy
from quorate._worker.steps import cache

from .support import NodeTest, shared_node


def many_steps(job: quorate.Job) -> list[object]:
    """They are enough for a place in the worker's cache."""
    return [job.step(f"step {number}", lambda: {"runs": [job.attempt]}) for number in range(16)]


class KnownEntriesTest(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.record()

    def record(self) -> None:
        self.recorder = RecordingProxy(self.cluster.nodes[0].port)
        self.addCleanup(self.recorder.close)
        self.recorded = self.connect(f"quorate://{self.recorder.address}")

    def start(self, handler) -> None:
        self.start_worker(self.recorded.worker(self.name)(handler))

    def hits(self) -> list[bool]:
        """Says for each QSTEPS with KNOWN whether the worker has known the job."""
        return [words[4] != "0" for words in self.recorder.requests if words[3:4] == ["KNOWN"]]

    def until_waiting(self, handle: quorate.JobHandle, name: str) -> None:
        def awaited() -> list[bytes]:
            return [row["name"] for row in self.q.call("QSTEPS", self.name, handle.id) if row["awaited"]]

        poll(f"a wait for {name}", lambda: awaited() == [name.encode()])

    def test_a_handler_cannot_change_what_a_later_delivery_gets(self) -> None:
        def handler(job: quorate.Job) -> object:
            values = [*many_steps(job), job.wait_for("early")]
            for value in values:
                value["runs"].append("changed")
            for number in range(3):
                job.sleep(f"nap {number}", 0.001)
                if job.attempt <= number + 1:
                    raise quorate.Postpone(0)
            return values

        handle = self.q.submit(self.name, "")
        handle.signal("early", {"runs": [1]})
        self.start(handler)
        self.assertEqual(handle.result(PATIENCE), [{"runs": [1, "changed"]}] * 17)
        self.assertEqual(self.hits()[:3], [False, True, True])

    def test_a_name_that_is_replayed_twice_makes_a_dead_letter(self) -> None:
        def handler(job: quorate.Job) -> None:
            many_steps(job)
            if job.attempt == 1:
                raise quorate.Postpone(0)
            many_steps(job)

        self.start(handler)
        self.assertRaisesRegex(quorate.JobFailedError, "twice", self.q.submit(self.name, "").result, PATIENCE)

    def test_a_child_that_was_known_to_have_failed_is_retried(self) -> None:
        def handler(job: quorate.Job) -> object:
            many_steps(job)
            child = job.spawn("child", children, "")
            job.join([child])
            job.wait_for("go")
            return child.result()

        def reject(job: quorate.Job) -> None:
            raise quorate.Reject("not yet")

        children, handle = f"{self.name}:children", self.q.submit(self.name, "")
        self.start(handler)
        self.until_waiting(handle, "child")
        self.q.worker(children)(reject).run_until_empty()
        self.until_waiting(handle, "go")
        (dead,) = self.q.jobs(children, state="dead")
        self.q.retry_jobs(children, dead.first_id)
        handle.signal("go")
        self.until_waiting(handle, "child")
        self.q.worker(children)(lambda job: "repaired").run_until_empty()
        self.assertEqual((handle.result(PATIENCE), self.hits()), ("repaired", [False, True, True]))

    def test_a_known_timeout_is_opened_again(self) -> None:
        def handler(job: quorate.Job) -> object:
            many_steps(job)
            try:
                return job.wait_for("approval", timeout=3600 if timeouts else 0)
            except quorate.WaitTimeoutError:
                timeouts.append(job.attempt)
                if len(timeouts) == 2:
                    # The job dies as if in another worker, so this one keeps its entries.
                    self.q.call("NACK", self.name, f"{job.id}@{job.attempt}", "DEAD")
                raise quorate.Postpone(0) from None

        timeouts: list[int] = []
        handle = self.q.submit(self.name, "")
        self.start(handler)
        poll("a dead letter", lambda: handle.state() == "dead")
        handle.retry()
        self.until_waiting(handle, "approval")
        handle.signal("approval", "yes")
        self.assertEqual((handle.result(PATIENCE), len(timeouts)), ("yes", 2))

    def test_two_workers_take_turns(self) -> None:
        def handler(me: int, job: quorate.Job) -> object:
            if len(runs) % 2 != me:
                raise quorate.Postpone(0)
            many_steps(job)
            turns = []
            for number in range(6):
                turns.append(job.step(f"turn {number}", lambda: runs.append(me) or me))
                if len(runs) == number + 1 and len(runs) % 2 != me:
                    raise quorate.Postpone(0)
            return turns

        runs: list[int] = []
        self.start(lambda job: handler(0, job))
        self.start_worker(self.q.worker(self.name)(lambda job: handler(1, job)))
        self.assertEqual((self.q.submit(self.name, "").result(PATIENCE), runs), ([0, 1] * 3, [0, 1] * 3))
        self.assertEqual(self.hits(), [False, True, True])

    def test_the_least_recently_used_job_makes_room_and_so_does_one_that_ends(self) -> None:
        def handler(job: quorate.Job) -> None:
            many_steps(job)
            job.step("large", lambda: bytes(20_000))
            for number in range(9):
                if job.wait_for(str(number)) == "end":
                    return

        def wake(name: str, value: object = None) -> bool:
            jobs[name].signal(str(wakes[name]), value)
            wakes[name] += 1
            jobs[name].result(PATIENCE) if value else self.until_waiting(jobs[name], str(wakes[name]))
            return self.hits()[-1]

        # Two jobs fit.
        limit = mock.patch.object(cache, "_CACHE_BYTES_MAX", 60_000)
        limit.start()
        self.addCleanup(limit.stop)
        jobs, wakes = {name: self.q.submit(self.name, "") for name in "abc"}, dict.fromkeys("abc", 0)
        self.start(handler)
        for handle in jobs.values():
            self.until_waiting(handle, "0")
        self.assertEqual([wake(name) for name in "abacab"], [False, False, True, False, True, False])
        original = cache.EntryCache.take
        with mock.patch.object(cache.EntryCache, "take", autospec=True, side_effect=original) as take:
            self.assertTrue(wake("b", "end"))
        # The caller can have the result before the worker has the reply to its commit.
        poll("the worker forgets the job", lambda: len(take.call_args.args[0]._jobs) == 1)
        self.assertEqual([wake("c"), wake("a")], [False, True])


class SpawnManyTest(NodeTest):
    def test_it_completes_what_single_spawns_have_begun(self) -> None:
        @self.q.worker(self.name, json=True)
        def worker(job: quorate.Job) -> object:
            if job.data != "parent":
                return [job.data, job.tenant.decode(), job.headers["a"].decode()]
            if job.attempt == 1:
                job.spawn("n 1", self.name, 1, json=True, headers={"a": "0"})
                raise quorate.Postpone(0)
            self.assertEqual(job.spawn_many("none", self.name, []), [])
            children = job.spawn_many("n", self.name, iter([[0], 1, None]), json=True, headers={"a": "b"})
            seen.add(tuple((child.name, child.id) for child in children))
            job.join(children)
            return [child.result() for child in children]

        seen: set[tuple[tuple[bytes, int], ...]] = set()
        handle = self.q.submit(self.name, "parent", json=True, tenant="acme")
        self.start_worker(worker)
        results = [[[0], "acme", "b"], [1, "acme", "0"], [None, "acme", "b"]]
        self.assertEqual(handle.result(PATIENCE), results)
        self.assertEqual([list(dict(children)) for children in seen], [[b"n 0", b"n 1", b"n 2"]])

    def test_several_batches_pass_the_hooks_and_outlast_a_lost_reply(self) -> None:
        class Counter(quorate.Hook):
            @contextlib.contextmanager
            def around_publish(self, message):
                yield
                hooked.append(message.id)

        async def handler(job: quorate.Job) -> object:
            await job.step("connect", lambda: None)
            proxy.replies_to_drop = 1
            return [child.id for child in await job.spawn_many("n", children, range(300))]

        async def work() -> None:
            async with quorate.AsyncClient(url) as q:
                q.add_hook(Counter())
                await q.worker(self.name, detached=True)(handler).run_until_empty()

        (proxy, url), hooked, children = self.proxy(), [], f"{self.name}:children"
        handle = self.q.submit(self.name, "")
        asyncio.run(work())
        bodies = {message.id: int(message.body) for message in self.q.fetch(children, count=1000)}
        self.assertEqual((len(bodies), sorted(hooked)), (300, sorted(bodies)))
        self.assertEqual([bodies[id] for id in handle.result()], list(range(300)))

    def test_it_waits_for_room(self) -> None:
        proxy = RefusingProxy(self.cluster.nodes[0].port, "n 1", "OOM", "the node is full")
        self.addCleanup(proxy.close)

        @self.connect(f"quorate://{proxy.address}").worker(self.name)
        def worker(job: quorate.Job) -> object:
            return [len(job.spawn_many("n", f"{self.name}:children", ["a", "b", "c"])), job.attempt]

        handle = self.q.submit(self.name, "")
        self.start_worker(worker)
        poll("a repetition", lambda: proxy.refusals > 2)
        proxy.is_refusing = False
        self.assertEqual(
            (handle.result(PATIENCE), self.stored_messages(f"{self.name}:children")), ([3, 1], 3)
        )

    def test_too_many_children_or_a_large_body_publish_nothing(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            job.spawn("earlier delivery", f"{self.name}:others", "")
            job.sleep("nap", 0.001)
            job.step("step", lambda: None)
            job.spawn("this delivery", f"{self.name}:others", "")
            job.spawn_many("n", f"{self.name}:children", bodies[job.body.decode()])

        bodies = {"would have 10001;": range(9997), "'n 1' has 8388609 bytes": ["", bytes((8 << 20) + 1)]}
        self.start_worker(worker)
        for reason in bodies:
            self.assertRaisesRegex(
                quorate.JobFailedError, reason, self.q.submit(self.name, reason).result, PATIENCE
            )
        self.assertEqual(self.stored_messages(f"{self.name}:children"), 0)

    def test_the_bytes_of_children_count_as_in_the_cluster(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            value_bytes = (1 << 20) - len("a") - len("bytes:")
            for name in "abcdefg":
                job.step(name, lambda: bytes(value_bytes))
            job.step("h", lambda: bytes(value_bytes - 2 * (len("n 0") + 256) + int(job.body)))
            job.spawn_many("n", f"{self.name}:children", ["", ""])
            job.spawn("beyond the limit", f"{self.name}:children", "")

        for excess, reason, children in (1, "would have 8388609;", 0), (0, "children; keep large", 2):
            handle = self.q.submit(self.name, excess)
            worker.run_until_empty()
            self.assertRaisesRegex(quorate.JobFailedError, reason, handle.result, PATIENCE)
            self.assertEqual(self.stored_messages(f"{self.name}:children"), children)

    def test_bad_arguments_publish_nothing(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            for bodies in ("ab", {"a": 1}, {"a"}, ["a", None], 7):
                self.assertRaises(TypeError, job.spawn_many, "n", children, bodies)
            job.step("n 1", lambda: None)
            job.spawn_many(job.body, children, ["a", "b"])

        children = f"{self.name}:children"
        for name, reason in (("n", "'n 1' is used twice"), ("n" * 255, "1 to 256 bytes")):
            handle = self.q.submit(self.name, name)
            worker.run_until_empty()
            self.assertRaisesRegex(quorate.JobFailedError, reason, handle.result, PATIENCE)
        self.assertEqual(self.stored_messages(children), 0)

    def test_the_limit_of_entries_makes_a_dead_letter(self) -> None:
        @self.q.worker(self.name)
        def worker(job: quorate.Job) -> None:
            for number in range(8):
                job.step(str(number), lambda: bytes((1 << 20) - 200))
            job.spawn_many("n", f"{self.name}:children", range(20))

        handle = self.q.submit(self.name, "")
        worker.run_until_empty()
        self.assertRaisesRegex(quorate.JobFailedError, "a job can have at most", handle.result, PATIENCE)
        self.assertEqual(self.stored_messages(f"{self.name}:children"), 0)

    def test_children_need_the_shard_of_their_parent(self) -> None:
        cluster = shared_node(is_secure=True)
        login = cluster.add_user("spawner", "")
        q = self.connect(f"quorates://{login}localhost:{cluster.nodes[0].port}", ca_file=cluster.ca_file)

        @q.worker("{spawner}parents")
        def worker(job: quorate.Job) -> None:
            job.spawn_many("near", "{spawner}children", ["a", "b"])
            for number in range(16):
                job.spawn_many(f"far {number}", f"{{{number}}}children", ["a", "b"])

        handle = q.submit("{spawner}parents", "")
        worker.run_until_empty()
        self.assertRaisesRegex(quorate.JobFailedError, "needs the {tag}", handle.result, PATIENCE)
        self.assertEqual(len(list(q.jobs("{spawner}children"))), 2)
