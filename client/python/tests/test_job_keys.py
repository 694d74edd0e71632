"""The keys that belong to a job: its progress, and the copy of a child's long result."""

import asyncio

import quorate
from nodes import PATIENCE, poll

from .support import in_thread, shared_node
from .test_jobs import JobTest

PASSWORD = "a-long-password-for-this-test"


def die(job: quorate.Job) -> None:
    job.set_progress("half")
    raise quorate.Reject("no")


def family(job: quorate.Job) -> object:
    """A parent returns the id of its child, and the length of the child's result."""
    role, length = job.body.split()
    if role == b"child":
        return bytes(int(length))
    child = job.spawn("child", job.topic, b"child " + length)
    return [child.id, len(child.result())]


class KeysTest(JobTest):
    def minutes_left(self, kind: str, id: int) -> int:
        """Returns -1 for a key that does not expire, and -2 for none."""
        left_ms = self.q.call("PTTL", f"{self.name}{{{self.name}}}:{kind}:{id}")
        return int(left_ms if left_ms < 0 else round(left_ms / 60_000))

    def run_family(self, worker: quorate.Worker, length: int = 2000) -> int:
        """Returns the id of the child."""
        parent = self.q.submit(self.name, f"parent {length}")
        with self.assertNoLogs("quorate", "WARNING"):
            in_thread(worker.run_until_empty).result(PATIENCE)
        child_id, seen_length = parent.result(PATIENCE)
        self.assertEqual(seen_length, length)
        return int(child_id)


class JobKeysTest(KeysTest):
    def test_many_refused_reports_of_progress_give_one_warning(self) -> None:
        self.use_cluster("--store-max-memory=1m")
        jobs = [self.q.submit(self.name, "") for _ in range(3)]
        with self.assertLogs("quorate", "WARNING") as logs:
            self.work(lambda job: job.set_progress("x" * (2 << 20)))
        self.assertEqual([job.result(PATIENCE) for job in jobs], [None] * 3)
        self.assertEqual(["is not stored" in line for line in logs.output], [True])

    def test_each_end_of_a_job_gives_its_progress_the_lifetime_of_the_result(self) -> None:
        other = self.connect(self.url + "/1", strict=True)
        for end in (
            lambda job: self.q.remove_jobs(self.name, job.id),
            lambda _: self.q.call("PURGE", self.name + ".dlq"),
            lambda _: self.q.call("QDEL", self.name + ".dlq"),
            lambda job: job.retry() and self.work(lambda _: None),
        ):
            job = self.q.submit(self.name, "", result_ttl=36_000)
            other.worker(self.name)(die).run_until_empty()
            self.assertEqual(self.minutes_left("progress", job.id), -1)
            end(job)
            poll("the lifetime", lambda job=job: self.minutes_left("progress", job.id) == 600)
            self.assertEqual(job.progress(), "half")

    def test_a_commit_ends_the_400_days_that_an_old_worker_gave_to_progress(self) -> None:
        job = self.q.submit(self.name, "", result_ttl=36_000)
        self.q.nack(*self.q.fetch(self.name), keep=True)
        self.q.set(f"{self.name}{{{self.name}}}:progress:{job.id}", "json:1", ttl=400 * 86_400)
        self.work(lambda _: None)
        self.assertEqual((job.progress(), self.minutes_left("progress", job.id)), (1, 600))

    def test_the_long_result_of_a_child_lasts_an_hour(self) -> None:
        for q in self.q, self.connect(self.url + "/1", strict=True):
            id = self.run_family(q.worker(self.name)(family))
            self.assertEqual(self.q.job(self.name, id).result(PATIENCE), bytes(2000))
            self.assertIn(self.minutes_left("result", id), (59, 60))

    def test_a_commit_that_is_too_large_with_the_copy_goes_without(self) -> None:
        def handler(job: quorate.Job) -> object:
            if job.body.startswith(b"child"):
                job.transaction.set(self.name, bytes(7_000_000)).delete(self.name)
            return family(job)

        id = self.run_family(self.q.worker(self.name)(handler), 1_000_000)
        self.assertEqual(self.minutes_left("result", id), -2)

    def test_a_child_needs_no_right_to_the_copy(self) -> None:
        cluster = shared_node(is_secure=True)
        address = f"localhost:{cluster.nodes[0].port}"
        self.q = self.connect(f"quorates://{cluster.add_user('wide', '')}{address}", ca_file=cluster.ca_file)
        for user, kind in ("with", "result"), ("without", "progress"):
            names = f"~{self.name}", f"~{self.name}{{{self.name}}}:{kind}:*"
            cluster.call("ACL", "SETUSER", user, "on", f">{PASSWORD}", *names, "+@read", "+@write")
            narrow = self.connect(f"quorates://{user}:{PASSWORD}@{address}", ca_file=cluster.ca_file)
            self.q.publish(self.name, "parent 2000")
            seen = []

            @narrow.worker(self.name)
            def worker(job: quorate.Job, seen: list[object] = seen) -> object:
                if job.attempt == 1:
                    raise quorate.Postpone(0)
                seen.append(family(job))
                return seen[-1]

            worker.run_until_empty()
            _, (id, length) = seen
            self.assertEqual((length, self.minutes_left("result", id) > 0), (2000, user == "with"))

    def test_a_backlog_drains_although_its_copies_do_not_fit(self) -> None:
        self.use_cluster("--store-max-memory=1m")
        parents = [self.q.submit(self.name, "parent 100000") for _ in range(30)]
        self.start_worker(self.q.worker(self.name, concurrency=4)(family))
        self.assertEqual({parent.result(PATIENCE)[1] for parent in parents}, {100_000})
        self.assertTrue(self.q.set(self.name, bytes(500_000)))

    def test_progress_that_nothing_awaits_is_stored(self) -> None:
        async def work() -> None:
            async with quorate.AsyncClient(f"quorate://{self.cluster.nodes[0].address}") as q:
                tasks = []

                @q.worker(self.name)
                async def worker(job: quorate.Job) -> None:
                    tasks.extend(asyncio.ensure_future(job.set_progress(number)) for number in range(5))
                    await asyncio.sleep(0)

                await worker.run_until_empty()

        job = self.q.submit(self.name, "")
        asyncio.run(work())
        self.assertEqual(job.progress(), 4)
