"""Tenants share the handlers of a worker, and their jobs can be found."""

import threading

import quorate
from nodes import PATIENCE, poll

from .support import NodeTest


class TenantTest(NodeTest):
    def test_limits_and_pauses_show_in_the_list(self) -> None:
        q, topic = self.q, self.name
        q.configure_tenant(topic, "*", max_leased=5, rate=(100, 60), max_length=1)
        q.configure_tenant(topic, "b", max_leased=50, rate=False, max_length=False)
        q.pause_topic(topic, tenant="a")
        job = q.submit(topic, "", tenant="a")
        with self.assertRaises(quorate.RefusedError) as refusal:
            q.publish(topic, "", tenant="a")
        self.assertEqual((refusal.exception.code, refusal.exception.cause), ("QFULL", "tenant_full"))
        self.assertEqual(
            [(t.tenant, t.ready, t.rate, t.max_leased, t.max_length, t.held_by) for t in q.tenants(topic)],
            [(b"a", 1, (100, 60), 5, 1, "pause"), (b"b", 0, None, 50, None, None)],
        )
        q.worker(topic)(lambda job: None).run_until_empty()
        self.assertEqual((job.info().tenant, job.info().waits_for), (b"a", "tenant_pause"))
        q.resume_topic(topic, tenant="a")
        q.configure_tenant(topic, "b", reset=True)
        self.assertEqual([(t.tenant, t.held_by) for t in q.tenants(topic)], [(b"a", None)])

    def test_jobs_are_found(self) -> None:
        batch = quorate.Transaction()
        for order in range(300):
            batch.publish(self.name, f"Order {order}.", tenant=order % 3, key=f"o{order % 100}")
        ids = self.q.commit(batch)
        for search, expected in (
            ({"tenant": 1}, ids[1::3]),
            ({"key": "o7"}, ids[7::100]),
            ({"tenant": 2, "key": "o7"}, [ids[107]]),
            ({"contains": "order 277."}, [ids[277]]),
        ):
            self.assertEqual([job.id for job in self.q.jobs(self.name, **search)], expected)

    def test_hanging_jobs_keep_only_their_share_of_the_handlers(self) -> None:
        batch, release, started = quorate.Transaction(), threading.Event(), []
        for tenant in ["slow"] * 20 + ["quick"] * 300:
            batch.publish(self.name, "", tenant=tenant)
        self.q.commit(batch)

        @self.q.worker(self.name, concurrency=4)
        def worker(job: quorate.Job) -> None:
            started.append(job.tenant)
            if job.tenant == b"slow":
                release.wait(PATIENCE)

        with worker.running():
            poll("the quick jobs", lambda: started.count(b"quick") == 300)
            release.set()
        self.assertEqual(started[:290].count(b"slow"), 2)
