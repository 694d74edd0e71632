"""What a child inherits from a fork that runs no hooks of Python, as a server in C makes it."""

import signal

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
