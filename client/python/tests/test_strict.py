"""A transaction or a job commits whole or not at all."""

import asyncio

import quorate
from nodes import PATIENCE

from .support import NodeTest


class StrictTest(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.next = f"{self.name}:next"
        self.q.set(self.name, "10.50")

    def pay(self, transaction: quorate.Transaction) -> quorate.Transaction:
        return transaction.set(self.next, 1).increment(self.name).publish(self.next, "paid")

    def handle(self, job: quorate.Job) -> str:
        self.pay(job.transaction)
        return "paid"

    def effects(self) -> tuple[bytes | None, bytes | None, int]:
        return self.q.get(self.name), self.q.get(self.next), self.stored_messages(self.next)

    def test_a_failed_command_refuses_the_transaction(self) -> None:
        for q in (self.q, self.q.with_timeout(PATIENCE), self.connect(self.url, strict=False)):
            with self.assertRaisesRegex(quorate.RefusedError, r"nothing was done: command 2 \(INCRBY\)"):
                q.commit(self.pay(quorate.Transaction()))
        self.assertEqual(self.effects(), (b"10.50", None, 0))

    def test_replies_and_conditions_are_as_without_strict(self) -> None:
        transaction = quorate.Transaction().call("SET", self.name, 1, "NX").increment(self.next)
        self.assertEqual([self.q.commit(transaction), self.q.commit(transaction)], [[None, 1], [None, 2]])
        self.assertEqual(self.q.commit(quorate.Transaction().watch(f"{self.name}:missing", 0)), [])
        self.assertRaises(quorate.ConflictError, self.q.commit, transaction.watch(self.name, 0))
        self.assertEqual(len(self.q.publish_many(self.next, [""] * 4096)), 4096)

    def test_a_job_fails_with_the_reason_and_commits_after_the_repair(self) -> None:
        self.q.configure_topic(self.name, max_failures=2, backoff=[0])
        self.start_worker(self.q.worker(self.name)(self.handle))
        job = self.q.submit(self.name, "")
        with self.assertRaisesRegex(quorate.JobFailedError, r"command 2 \(INCRBY\): ERR .*integer"):
            job.result(PATIENCE)
        self.assertEqual((job.info().failures, self.effects()), (2, (b"10.50", None, 0)))
        self.q.set(self.name, 10)
        job.retry()
        self.assertEqual((job.result(PATIENCE), self.effects()), ("paid", (b"11", b"1", 1)))

    def test_asyncio_in_another_database(self) -> None:
        async def handle(job: quorate.Job) -> str:
            await job.lock(self.name)
            return self.handle(job)

        async def main() -> None:
            q = quorate.AsyncClient(self.url, database=1)
            async with q, q.worker(self.name)(handle).running():
                await q.set_fields(self.name, {"a": 1})
                await q.configure_topic(self.name, max_failures=1)
                with self.assertRaisesRegex(quorate.JobFailedError, r"\(INCRBY\): WRONGTYPE"):
                    await (await q.submit(self.name, "")).result(PATIENCE)
                self.assertEqual((await q.get(self.next), await q.get_hash(self.name)), (None, {"a": b"1"}))

        asyncio.run(main())
        self.assertEqual(self.effects(), (b"10.50", None, 0))

    def test_commands_of_redis_take_effect_in_part_only_on_request(self) -> None:
        transaction = quorate.Transaction().set(self.next, 1).increment(self.name)
        self.assertRaisesRegex(quorate.RefusedError, "nothing was done", self.q.commit, transaction)
        self.assertEqual(self.effects(), (b"10.50", None, 0))
        _, failure = self.connect(self.url, strict=False).commit(transaction)
        self.assertIsInstance(failure, quorate.RefusedError)
        self.assertEqual(self.effects(), (b"10.50", b"1", 0))

    def test_a_transaction_may_have_4096_commands(self) -> None:
        transaction = quorate.Transaction()
        for _ in range(4096):
            transaction.increment(self.next)
        self.assertEqual(self.q.commit(transaction), list(range(1, 4097)))
        for extra in (("INCR", self.next), ("STRICT",)):
            self.assertRaises(quorate.TooLargeError, self.q.commit, transaction.call(*extra))
        self.assertEqual(self.q.get(self.next), b"4096")

    def test_the_option_must_be_a_bool(self) -> None:
        self.assertRaisesRegex(TypeError, "True or False", quorate.Client, strict="false")
