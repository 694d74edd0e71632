"""gevent and eventlet. In the programs, `input` blocks the hub, as a long computation does."""

import signal

from nodes import PATIENCE, free_port

from ..support import shared_node
from .support import PATCHES, HostTest

LEASE = 3


class GeventTest(HostTest):
    library = "gevent"

    def run_source(self, source, **environment):
        prelude = f"import os, threading, quorate; q = quorate.connect(); name = {self.name!r}\n"
        self.start_python(PATCHES[self.library] + prelude + source, **environment)

    def check_end(self):
        self.wait_for("the end", lambda: self.process.poll() is not None)
        self.assertEqual((self.process.returncode, "Traceback" in self.log()), (0, False), self.log())

    def unblock_after_lease(self):
        self.q.publish(self.name + "timer", "", delay=LEASE + 1)
        self.q.ack(*self.q.fetch(self.name + "timer", wait=PATIENCE))
        self.assertFalse(self.q.lock(self.name, wait=0).acquire())
        self.process.stdin.write(b"\n")
        self.process.stdin.flush()

    def test_a_job_that_blocks_the_hub_keeps_its_lease_and_its_lock(self):
        self.q.configure_topic(self.name, max_failures=1)
        self.q.publish_many(self.name, range(8))
        self.run_source(f"""
@q.worker(name, concurrency=4, lease={LEASE})
def worker(job):
    q.call("APPEND", name + "runs", job.body + b" ")
    if job.body == b"2":
        with q.lock(name, ttl={LEASE}):
            input("blocked")
worker.run()""")
        self.wait_for("a blocked hub", lambda: "blocked" in self.log())
        self.unblock_after_lease()
        self.wait_for("all jobs", lambda: not self.stored_messages(self.name))
        self.assertEqual(sorted(self.words("runs")), list("01234567"))
        self.assertEqual(self.stored_messages(self.name + ".dlq"), 0)
        self.process.send_signal(signal.SIGTERM)
        self.check_end()

    def test_the_client_changes_its_node_while_the_hub_is_blocked(self):
        proxy, url = self.proxy()
        source = f"""
import logging, time
logging.basicConfig(level="INFO")
with q.lock(name, ttl={LEASE}):
    input("blocked")
print("released")
time.sleep(3600)"""
        self.run_source(source, QUORATE_URL=f"{url},{self.cluster.nodes[0].address}?prefer=first")
        self.wait_for("a blocked hub", lambda: "blocked" in self.log())
        proxy.close()
        self.unblock_after_lease()
        self.wait_for("both lines", lambda: "released" in self.log() and "lost the connection" in self.log())

    def test_a_wait_that_the_hub_ends_leaves_no_waiter(self):
        with self.q.lock(self.name):
            self.run_source(f"""
import time, {self.library}
with {self.library}.Timeout(0.5, False):
    q.lock(name, wait=600).acquire()
input("ended")""")
            self.wait_for("the end of the wait", lambda: "ended" in self.log())
            self.wait_for_lock(holding=1, waiting=0)

    def test_large_values_with_tls_in_a_parent_and_its_child(self):
        cluster = shared_node(is_secure=True)
        url = f"quorates://{cluster.add_user(self.library, self.name)}localhost:{cluster.nodes[0].port}"
        source = """
child = os.fork()
if not child and "eventlet" in globals():
    eventlet.hubs.use_hub()  # Otherwise both processes share one epoll.
value = os.urandom(6 << 20)
q.set(f"{name}{child}", value)
assert q.get(f"{name}{child}") == value
assert not child or os.waitpid(child, 0)[1] == 0"""
        self.run_source(source, QUORATE_URL=url, QUORATE_CA_FILE=str(cluster.ca_file))
        self.check_end()

    def test_a_forked_child_leaves_the_probes_to_its_parent(self):
        self.q.publish(self.name, 1)
        self.run_source(f"""
import time, urllib.request
app = quorate.App()
@app.handler(quorate.Task(name, int, None, keep=3600))
def handler(job):
    while not app.health().ready:
        time.sleep(0.01)
    if not (child := os.fork()):
        if "eventlet" in globals():
            eventlet.hubs.use_hub()
        time.sleep(0.2)  # The greenlets of the parent get a turn.
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    urllib.request.build_opener(urllib.request.ProxyHandler({{}})).open(f"http://{{address}}/livez")
    app.stop()
address = "127.0.0.1:{free_port()}"
app.run(q, health_address=address)""")
        self.check_end()

    def test_an_unknown_certificate_is_refused(self):
        self.run_source("", QUORATE_URL=f"quorates://localhost:{shared_node(is_secure=True).nodes[0].port}")
        self.wait_for("the refusal", lambda: "certificate is refused" in self.log())

    def test_celery_calls_back_although_nobody_waits(self):
        self.run_source("""
import celery, quorate.celery
app = celery.Celery(backend=f"{os.environ['QUORATE_URL']}?prefix={name}")
called = threading.Event()
app.AsyncResult("task").then(lambda result: result.result == 7 and called.set())
app.backend.mark_as_done("task", 7)
assert called.wait(60)""")
        self.check_end()


class EventletTest(GeventTest):
    library = "eventlet"
