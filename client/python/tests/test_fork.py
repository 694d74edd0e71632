"""What a child inherits from a fork that runs no hooks of Python, as a server in C makes it."""

import signal
import sys
import time
import unittest

from nodes import poll

from .support import NodeTest, next_line

# The child would hang if another thread had asked for the GIL, so no thread gets to ask.
PRELUDE = """
import asyncio, ctypes, gc, threading
fork = ctypes.PyDLL(None).fork
sys.setswitchinterval(1000)
def wait():
    return os.waitstatus_to_exitcode(os.wait()[1])
"""


class ForkWithoutHooksTest(NodeTest):
    def test_no_end_of_a_child_touches_the_session_or_the_lock_of_its_parent(self) -> None:
        for number, ending in enumerate(
            (
                "pass",
                "q.close()",
                "lock.release()",
                "del q, lock; gc.collect()",
                "assert lock.lost",
                "assert lock.wait_lost(5)",
                "assert not lock.acquire()",
            )
        ):
            with self.subTest(ending):
                program = self.start_program(f"""{PRELUDE}
name += "{number}"
q.increment(name)
lock, connection = q.lock(name, wait=0), q.call("CLIENT", "ID")
lock.acquire()
if fork() == 0:
    {ending}
    sys.exit()
print(wait(), q.increment(name), q.call("FENCE", name, lock.token), q.call("CLIENT", "ID") - connection)
""")
                self.assertEqual(next_line(program), "0 2 1 0")

    def test_a_closed_client_stays_closed(self) -> None:
        program = self.start_program(f"""{PRELUDE}
q.close()
if fork() == 0:
    try:
        q.get_many([name])
    except quorate.ClosedError:
        os._exit(7)
print(wait())
""")
        self.assertEqual(next_line(program), "7")

    def test_the_child_of_a_handler_ends_on_sigterm(self) -> None:
        self.q.publish(self.name, "job")
        program = self.start_program(f"""{PRELUDE}
q.close()
@quorate.AsyncClient().worker(name)
async def worker(job):
    if fork() == 0:
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    print(wait())
asyncio.run(worker.run())
""")
        self.assertEqual(next_line(program), str(-signal.SIGTERM))


@unittest.skipUnless(sys.platform == "linux", "it reads /proc")
class IdleClientTest(NodeTest):
    def test_no_thread_runs_after_a_call_has_returned(self) -> None:
        """A thread that waits for the GIL wakes every 5 ms. The child of a fork would hang."""
        program = self.start_program("""
import ctypes, threading
sleep_with_gil = ctypes.PyDLL(None).usleep
def locked():
    with q.lock(name):
        q.set(name, 1)
def wake_ups():
    others = set(os.listdir("/proc/self/task")) - {str(threading.get_native_id())}
    lines = [line for task in others for line in open(f"/proc/self/task/{task}/status")]
    return sum(int(line.split()[1]) for line in lines if line.startswith("voluntary"))
q.close()
q, counts = quorate.Client(), []
for call, seconds in [(lambda: q.set(name, 1), 1.2), *[(locked, 0.2), (lambda: q.get(name), 0.2)] * 2]:
    call()
    try:
        before = wake_ups()
    except OSError:
        before = wake_ups()  # A thread has just ended.
    sleep_with_gil(int(seconds * 1e6))
    counts.append(wake_ups() - before)
print(max(counts))
""")
        # Each thread may still have had to block once.
        self.assertLess(int(next_line(program)), 5)

    def test_the_first_write_after_an_idle_time_avoids_a_closed_connection(self) -> None:
        q = self.connect(self.url)
        connection = q.call("CLIENT", "ID")
        self.assertEqual(self.cluster.call("CLIENT", "KILL", "ID", connection), 1)
        poll("the client is idle", lambda since=time.monotonic(): time.monotonic() > since + 0.5)  # noqa: B008
        # Without an owner, this is never sent twice.
        self.assertGreater(q.call("LOCK", self.name, "TTL", 1000), 0)
