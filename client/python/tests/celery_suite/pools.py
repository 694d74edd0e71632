"""Each pool keeps the lease of a long task, and returns unstarted tasks when it stops."""

import signal

import quorate
from nodes import PATIENCE, poll
from quorate._io.threads import run
from quorate._protocol.request import Request, Resend

from ..support import in_thread
from .support import SiteTest

LEASE = 3


def has_ended(site, session):
    request = Request([b"SESSION", b"RESUME", b"%d" % session], Resend.READ)
    try:
        run(site.client._inner._core.transport.send(request, PATIENCE))
    except quorate.RefusedError as error:
        return "has ended" in str(error)
    return False


class PoolTest(SiteTest):
    def test_long_tasks_and_warm_shutdown(self):
        # The pools run at the same time, because they mostly wait.
        runs = {
            pool: in_thread(lambda pool=pool: self.check(pool)) for pool in ("prefork", "threads", "solo")
        }
        for pool, outcome in runs.items():
            with self.subTest(pool):
                outcome.result()

    def check(self, pool):
        site = self.site(options=f"&lease={LEASE}", task_acks_late=True)
        # So any failure leaves a dead letter.
        site.client.configure_topic(site.prefix + "celery", max_failures=1)
        quick = site.task("session").delay()
        long = site.task("hold", "long").delay()
        for number in range(5):
            site.task("note", number, "unstarted").delay()
        worker = site.start_worker(pool, f"--pool={pool}", "--concurrency=1", "--without-mingle")
        session = quick.get(PATIENCE)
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
        # Each RESUME renews the session, so its timeout cannot end it.
        poll("the session has ended", lambda: has_ended(site, session))
