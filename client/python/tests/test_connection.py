"""Lost replies, unreachable nodes, threads, `fork`, Ctrl-C, TLS and several shards."""

import gc
import signal
import socket
import threading
import unittest

import quorate
from nodes import PATIENCE, free_port, poll
from quorate._io.dial import Dialer
from quorate._io.threads import ThreadRuntime
from quorate._protocol import frames

from .support import NodeTest, in_thread, next_line, shared_node


class UnreachableTest(unittest.TestCase):
    def test_an_error_names_each_node_and_its_fault(self) -> None:
        a, b = (f"127.0.0.1:{free_port()}" for _ in range(2))
        with self.assertRaisesRegex(quorate.UnavailableError, f"{a}: Connection refused; {b}: Connection"):
            quorate.connect(f"quorate://{a},{b}", timeout=1000)
        with self.assertRaisesRegex(quorate.UnavailableError, f"time limit was reached.*{a}"):
            quorate.Client(f"quorate://{a}", timeout=0.1).set("key", "was never sent")

    def test_a_refused_connection_gets_advice(self) -> None:
        url = f"quorate://127.0.0.1:{free_port()}"
        advice = "Connection refused.*; check that the nodes are running, and that the URL has"
        with self.assertRaisesRegex(quorate.UnavailableError, advice):
            quorate.connect(url)
        with self.assertRaisesRegex(quorate.UnavailableError, "limit was reached.*; check that the nodes"):
            quorate.Client(url, timeout=0.1).get("key")

    def test_the_admin_port_is_named_as_such(self) -> None:
        port = shared_node().nodes[0].admin_port
        advice = r"not a Quorate frame: b'HTTP/[\w. ]+'; this port speaks HTTP; give the client port"
        with self.assertRaisesRegex(quorate.UnavailableError, advice):
            quorate.connect(f"quorate://127.0.0.1:{port}")

    def test_a_silent_server_costs_only_the_time_limit(self) -> None:
        silent = socket.create_server(("127.0.0.1", 0))
        with silent, self.assertRaisesRegex(quorate.UnavailableError, "time limit.*no answer"):
            quorate.connect(f"quorate://127.0.0.1:{silent.getsockname()[1]}", timeout=0.1)

    def test_a_missing_ca_file_is_named(self) -> None:
        with self.assertRaisesRegex(quorate.UsageError, "cannot read the CA file 'missing"):
            quorate.Client("quorates://127.0.0.1", ca_file="missing")


class BackgroundThreadTest(unittest.TestCase):
    def test_it_parks_if_the_client_becomes_idle_just_before_its_poll(self) -> None:
        is_driver = threading.Event()

        class LateRuntime(ThreadRuntime):
            def _turn_in_background(self) -> None:
                is_driver.set()
                poll("a caller that waits for this thread", lambda: self._waiting_for_park)
                super()._turn_in_background()

        runtime = LateRuntime(Dialer(False, None))
        self.addCleanup(runtime.close)
        with runtime.mutex:
            runtime.background_users = 1
            runtime.attend()
        self.assertTrue(is_driver.wait(PATIENCE))
        runtime.background_users = 0
        runtime.let_threads_rest()
        self.assertTrue(runtime._is_at_rest())


class ConnectionTest(NodeTest):
    def test_a_write_whose_reply_is_lost_takes_effect_once(self) -> None:
        proxy, url = self.proxy()
        q = self.connect(url)
        self.assertEqual(q.increment(self.name), 1)
        proxy.replies_to_drop = 3
        self.assertEqual((q.increment(self.name), q.get(self.name), proxy.connections), (2, b"2", 4))
        proxy.replies_to_drop = 1
        q.publish(self.name, "once")
        self.assertEqual(self.stored_messages(self.name), 1)

    def test_a_write_without_a_reply_is_in_doubt_and_a_read_is_not(self) -> None:
        proxy, url = self.proxy()
        q = self.connect(url)
        q.set(self.name, 1)
        proxy.replies_to_drop = 1
        with self.assertRaises(quorate.InDoubtError):
            q.call("PUBLISH", self.name, "is never sent again")
        q.set(self.name, 2)
        proxy.is_cut = True
        with self.assertRaises(quorate.InDoubtError):
            q.with_timeout(0.1).set(self.name, 3)
        with self.assertRaises(quorate.UnavailableError):
            q.with_timeout(0.1).get(self.name)

    def test_the_next_node_serves_if_the_first_is_down(self) -> None:
        q = self.connect(f"quorate://127.0.0.1:{free_port()},{self.cluster.nodes[0].address}")
        self.assertEqual(q.increment(self.name), 1)

    def test_threads_share_one_connection(self) -> None:
        proxy, url = self.proxy()
        q = self.connect(url)
        futures = [in_thread(lambda: [q.increment(self.name) for _ in range(25)]) for _ in range(16)]
        numbers = sorted(number for future in futures for number in future.result(PATIENCE))
        self.assertEqual((numbers, proxy.connections), (list(range(1, 401)), 1))

    def test_close_ends_waiting_calls_and_releases_locks(self) -> None:
        lock = self.q.lock(self.name)
        lock.acquire()
        waiting = in_thread(lambda: self.q.fetch(self.name, wait=PATIENCE))
        self.q.close()
        self.assertIsInstance(waiting.exception(PATIENCE), quorate.ClosedError)
        self.assertTrue(lock.lost)
        self.assertEqual(self.cluster.call("FENCE", self.name, lock.token), 0)
        with self.assertRaises(quorate.ClosedError):
            self.q.get(self.name)

    def test_close_leaves_no_lock_to_a_waiter_of_the_same_client(self) -> None:
        self.q.lock(self.name, ttl=3600).acquire()
        waiters = [in_thread(self.q.lock(self.name, ttl=3600, wait=3600).acquire) for _ in range(3)]
        self.wait_for_lock(holding=1, waiting=3)
        self.q.close()
        self.assertEqual({type(waiter.exception(PATIENCE)) for waiter in waiters}, {quorate.ClosedError})
        self.wait_for_lock(holding=0, waiting=0)

    def test_a_client_that_nobody_closes_leaves_no_thread(self) -> None:
        before = set(threading.enumerate())
        quorate.connect(self.url).set(self.name, 1)
        gc.collect()
        poll("its threads end", lambda: set(threading.enumerate()) <= before)

    def test_a_forked_child_has_its_own_session_and_leaves_the_locks_of_its_parent(self) -> None:
        program = self.start_program("""
q.increment(name)
with q, q.lock(name) as lock:
    child = os.fork()
    for _ in range(20):
        q.increment(name)
    if child == 0:
        sys.exit(0 if lock.lost else 1)
    print(os.waitpid(child, 0)[1], q.increment(name), q.call("FENCE", name, lock.token))
""")
        self.assertEqual((next_line(program), program.wait(PATIENCE)), ("0 42 1", 0))

    def test_interruptions_at_any_moment_leave_the_client_usable(self) -> None:
        program = self.start_program("""
import random
is_armed = False
def interrupt(*_):
    if is_armed:
        raise KeyboardInterrupt
signal.signal(signal.SIGALRM, interrupt)
last = 0
for _ in range(100):
    try:
        is_armed = True
        signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00001, 0.002))
        for _ in range(100):
            q.get(name)
            q.increment(name + ":other")
        is_armed = False
    except KeyboardInterrupt:
        is_armed = False
    last += 1
    assert q.increment(name) == last
print("usable")
""")
        self.assertEqual(next_line(program), "usable")

    def test_ctrl_c_withdraws_a_waiting_lock(self) -> None:
        with self.q.lock(self.name):
            program = self.start_program("""
try:
    q.lock(name, wait=600).acquire()
except KeyboardInterrupt:
    print(q.increment(name))
    input()
""")
            self.wait_for_lock(holding=1, waiting=1)
            program.send_signal(signal.SIGINT)
            self.assertEqual(next_line(program), "1")
            self.wait_for_lock(holding=1, waiting=0)


class SessionsTest(NodeTest):
    def resume(self, session: int) -> object:
        """Returns the reply on a connection that ends at once."""
        with socket.create_connection(("127.0.0.1", self.cluster.nodes[0].port), PATIENCE) as other:
            other.sendall(frames.encode(1, [b"SESSION", b"RESUME", b"%d" % session]))
            buffer = bytearray()
            while not (frame := frames.take_frame(buffer)):
                buffer += other.recv(4096)
        return frame.reply

    def test_a_session_ends_with_its_client(self) -> None:
        prelude = """
import asyncio, gc
def show(client):
    print(client._core.transport._channels[0]._sessions[0].id)
"""
        for ending in (
            "q.set(name, 1); show(q._inner); q.close(); os._exit(0)",
            "q.set(name, 1); show(q._inner); del q; gc.collect(); input()",
            "q.set(name, 1); show(q._inner)",
            "q = quorate.AsyncClient(); asyncio.run(q.set(name, 1)); show(q)",
        ):
            with self.subTest(ending):
                session = int(next_line(self.start_program(prelude + ending)))
                # Each RESUME renews the session, so its timeout cannot end it.
                poll("the session has ended", lambda: "has ended" in str(self.resume(session)))  # noqa: B023

    def test_a_child_leaves_the_session_of_its_parent_open(self) -> None:
        program = self.start_program("""
q.increment(name)
if os.fork() == 0:
    sys.exit()
os.wait()
print(q.increment(name))
""")
        self.assertEqual(next_line(program), "2")


class SecureTest(NodeTest):
    def setUp(self) -> None:
        self.cluster = shared_node(is_secure=True)
        self.address, self.name = self.cluster.nodes[0].address, self.id()
        self.url = f"quorates://{self.cluster.add_user(self._testMethodName[:60], self.name)}{self.address}"
        self.q = self.connect(self.url, ca_file=self.cluster.ca_file)

    def test_a_job_lock_in_another_shard_is_refused_at_once(self) -> None:
        topic, held = self.name + "{b}", []

        @self.q.worker(topic)
        def worker(job: quorate.Job) -> None:
            # Of four shards, the tags b and f select the first.
            for tag in ("{b}", "{f}", "{a}"):
                job.lock(self.name + tag)
                held.append(tag)

        job = self.q.submit(topic, "")
        self.start_worker(worker)
        with self.assertRaisesRegex(quorate.JobFailedError, "begin its name with {b}"):
            job.result(timeout=60)
        self.assertEqual(held, ["{b}", "{f}"])

    def test_a_refused_login_names_its_cause(self) -> None:
        ca_file, open_node = self.cluster.ca_file, shared_node().nodes[0].address
        for url, ca, cause in [
            (f"quorates://nobody:hunter2@{self.address}", ca_file, "password"),
            (f"quorates://{self.address}", ca_file, "NOAUTH"),
            (self.url, None, "certificate is refused"),
            (f"quorates://{open_node}", ca_file, "TLS"),
            (f"quorate://app:hunter2@{open_node}", None, "connect without AUTH"),
        ]:
            with self.subTest(cause), self.assertRaisesRegex(quorate.AuthError, cause) as caught:
                quorate.connect(url, ca_file=ca)
            self.assertNotIn("hunter2", str(caught.exception))
        with self.assertRaisesRegex(quorate.AuthError, "NOPERM"):
            self.q.get("of another user")

    def test_large_values_pass_through_tls(self) -> None:
        value = bytes(range(256)) * 16_384
        self.q.set(self.name, value)
        self.assertTrue(self.q.get(self.name) == value)

    def test_writes_find_their_shards(self) -> None:
        keys = [f"{self.name}:{number}" for number in range(16)]
        # This first write does not know the number of shards yet.
        self.q.set_many(dict.fromkeys(keys, 1))
        self.assertEqual([self.q.increment(key) for key in keys], [2] * 16)
        for key in keys:
            self.q.publish(key + ".dlq", "in the shard of the name without .dlq")
            self.q.commit(quorate.Transaction().publish(key + ".dlq", "").increment(key))
        with self.assertRaisesRegex(quorate.RefusedError, "CROSSSLOT"):
            self.q.commit(quorate.Transaction().delete(*keys))
        self.assertEqual(self.q.delete(*keys), 16)

    def test_a_user_with_a_prefix_can_lead_and_schedule(self) -> None:
        with self.q.campaign(self.name, "http://a/b c") as lock:
            self.assertEqual(self.q.leader(self.name), quorate.Member("http://a/b c", lock.token))
        worker: quorate.Worker = self.q.worker(self.name)(lambda job: worker.stop())
        worker.schedule("often", every=0.05)
        self.start_worker(worker).result(PATIENCE)
