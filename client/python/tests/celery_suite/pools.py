"""Each pool keeps the lease of a long task, and returns unstarted tasks when it stops."""

import signal

from nodes import PATIENCE

from ..support import in_thread
from .support import SiteTest

LEASE = 3


class PoolTest(SiteTest):
    def test_long_tasks_and_warm_shutdown(self):
        # The pools run at the same time, because they mostly wait.
        runs = {
            pool: in_thread(lambda pool=pool: self.check(pool)) for pool in ("prefork", "threads", "solo")
        }
        for pool, run in runs.items():
            with self.subTest(pool):
                run.result()

    def check(self, pool):
        site = self.site(options=f"&lease={LEASE}", task_acks_late=True)
        # So any failure leaves a dead letter.
        site.client.configure_topic(site.prefix + "celery", max_failures=1)
        self.assertEqual(site.count("messages"), 0)
        quick = site.task("add", 1, 2).delay()
        long = site.task("hold", "long").delay()
        for number in range(5):
            site.task("note", number, "unstarted").delay()
        worker = site.start_worker(pool, f"--pool={pool}", "--concurrency=1", "--without-mingle")
        self.assertEqual(quick.get(PATIENCE), 3)
        site.wait_for_runs("long", 1)

        worker.process.send_signal(signal.SIGTERM)
        worker.wait_for_log("Warm shutdown")
        site.wait_for_leases(LEASE + 1)
        site.open_gate("long")
        self.assertEqual(worker.process.wait(PATIENCE), 0, worker.log())

        self.assertEqual((long.get(PATIENCE), len(site.runs("long"))), ("long", 1))
        self.assertEqual(site.count("messages", "celery.dlq"), 0, worker.log())
        started = len(site.runs("unstarted"))
        self.assertEqual((site.count("ready"), site.count("messages")), (5 - started, 5 - started))
        self.assertLess(started, 5)
