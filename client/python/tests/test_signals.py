"""A signal handler may raise at any moment."""

import asyncio
import dis
import os
import signal
import subprocess
import unittest
from asyncio.proactor_events import BaseProactorEventLoop
from collections.abc import Iterator
from pathlib import Path
from types import CodeType
from unittest import mock

import quorate
from nodes import PATIENCE, poll

from .support import NodeTest, next_line


class WindowsTest(NodeTest):
    def test_ctrl_c_stops_an_idle_worker(self) -> None:
        # Like Ctrl-C on Windows, `interrupt_main` ends no wait.
        program = self.start_program("""
import _thread, threading
for module in [module for module in sys.modules if module.startswith("quorate")]:
    del sys.modules[module]
sys.platform = "win32"
import quorate
threading.Thread(target=lambda: (input(), _thread.interrupt_main())).start()
quorate.connect().worker(name)(print).run()
""")
        self.q.configure_topic(self.name, max_failures=1)
        poll("the worker waits", lambda: self.q.call("QINFO", self.name)["waiting"])
        self.assertEqual((program.communicate("\n", PATIENCE)[0], program.returncode), ("", 0))

    def test_the_default_event_loop_is_named_as_the_cause(self) -> None:
        async def call() -> None:
            with mock.patch("asyncio.get_running_loop", lambda: mock.Mock(BaseProactorEventLoop)):
                await quorate.AsyncClient(self.url).get("key")

        with self.assertRaisesRegex(quorate.UsageError, "SelectorEventLoop"):
            asyncio.run(call())


class SignalTest(NodeTest):
    def test_sigterm_stops_an_idle_worker_although_it_reaches_another_thread(self) -> None:
        program = self.start_program("""
import signal, threading
def terminate():
    input()
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)
threading.Thread(target=terminate).start()
q.worker(name)(print).run()
""")
        self.q.configure_topic(self.name, max_failures=1)
        poll("the worker waits", lambda: self.q.call("QINFO", self.name)["waiting"])
        self.assertEqual((program.communicate("\n", PATIENCE)[0], program.returncode), ("", 0))

    def test_a_grant_that_comes_with_the_last_signal_is_given_back(self) -> None:
        def listed(who: str) -> object:
            return self.q.call("LOCKINFO", self.name)[who]

        with self.q.lock(self.name):
            program = self.start_program("""
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with q.lock(name, ttl=600, wait=600):
    input()
""")
            poll("the program waits", lambda: listed("waiters"))
            program.send_signal(signal.SIGSTOP)
            os.waitpid(program.pid, os.WUNTRACED)
        poll("the program has the lock", lambda: listed("holders"))
        program.terminate()
        program.send_signal(signal.SIGCONT)
        self.assertEqual((program.wait(PATIENCE), listed("holders")), (0, []))

    def test_other_threads_and_a_held_lock_go_on(self) -> None:
        program = self.start_program("""
import random, threading
def interrupt(*_):
    if is_armed:
        raise KeyboardInterrupt
def repeat(call):
    for _ in range(1000):
        call()
signal.signal(signal.SIGALRM, interrupt)
with q.lock(name) as lock:
    for call in (lambda: q.get(name), lambda: lock.lost):
        for _ in range(1200):
            try:
                is_armed = True
                signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00001, 0.0005))
                repeat(call)
                is_armed = False
            except KeyboardInterrupt:
                is_armed = False
            q.get(name)
        other = threading.Thread(target=q.increment, args=(name,), daemon=True)
        other.start()
        other.join(20)
        print(int(q.get(name) or 0), lock.lost)
""")
        self.assertEqual(next_line(program), "1 False")
        self.assertEqual(next_line(program), "2 False")


class SecondSignalTest(NodeTest):
    def stopping(self, first: signal.Signals, prelude: str = "") -> subprocess.Popen[str]:
        """Returns a program whose app has got one signal, and whose job ends at a line of input."""
        self.q.publish(self.name, 1)
        program = self.start_program(f"""{prelude}
app = quorate.App()
@app.handler(quorate.Task(name, int, None, keep=3600))
def handler(job):
    print("begun")
    while app.health().reason != "the app is stopping":
        time.sleep(0.002)
    print("stopping")
    os.read(0, 1)
try:
    app.run(q, grace=3600)
except KeyboardInterrupt:
    sys.exit(130)
print("stopped")
os.read(0, 1)
""")
        self.assertEqual(next_line(program), "begun")
        program.send_signal(first)
        self.assertEqual(next_line(program), "stopping")
        return program

    def end_job(self, program: subprocess.Popen[str]) -> None:
        os.write(program.stdin.fileno(), b"\n")
        self.assertEqual((next_line(program), self.stored_messages(self.name)), ("stopped", 0))

    def terminate_until_end(self, program: subprocess.Popen[str]) -> int:
        return poll("the end", lambda: program.terminate() or program.poll())

    def test_the_copy_of_a_launcher_is_the_same_stop_also_after_the_run(self) -> None:
        # foreman and honcho answer Ctrl-C with SIGTERM.
        for first in signal.SIGTERM, signal.SIGINT:
            with self.subTest(first):
                program = self.stopping(first, "quorate._app.stop_signals._COPY_ARRIVES_WITHIN = 600")
                program.terminate()
                self.end_job(program)
                program.terminate()
                self.assertEqual((program.communicate("\n", PATIENCE)[0], program.returncode), ("", 0))

    def test_a_later_sigterm_ends_the_process(self) -> None:
        self.assertEqual(self.terminate_until_end(self.stopping(signal.SIGTERM)), -signal.SIGTERM)

    def test_a_later_sigterm_ends_the_process_after_the_run(self) -> None:
        program = self.stopping(signal.SIGTERM)
        self.end_job(program)
        self.assertEqual(self.terminate_until_end(program), -signal.SIGTERM)

    def test_a_second_ctrl_c_interrupts_at_once_and_counts_no_failure(self) -> None:
        program = self.stopping(signal.SIGINT)
        program.send_signal(signal.SIGINT)
        self.assertEqual(program.wait(PATIENCE), 130)
        self.assertEqual([job.failures for job in self.q.jobs(self.name)], [0])


def unguarded_loops(code: CodeType) -> Iterator[str]:
    """Finds the jumps at which the exception of a signal handler would skip a `with` or `try`."""
    bytecode = dis.Bytecode(code)
    steps = list(bytecode)
    # An `except` for a particular error does not concern signals.
    clean_ups = {
        first.offset
        for first, second, third in zip(steps, steps[1:], steps[2:], strict=False)
        if first.opname == "PUSH_EXC_INFO"
        and not any(str(step.argval).endswith("Error") for step in (second, third))
    }

    def is_guarded(offset: int) -> bool:
        targets = (entry.target for entry in bytecode.exception_entries if entry.start <= offset < entry.end)
        return any(target in clean_ups or is_guarded(target) for target in targets)

    for step in steps:
        if step.opname == "JUMP_BACKWARD" and is_guarded(step.argval) and not is_guarded(step.offset):
            yield f"{code.co_filename}:{step.positions.lineno}"
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from unguarded_loops(inner)


class BytecodeTest(unittest.TestCase):
    def test_no_loop_lets_an_exception_skip_its_clean_up(self) -> None:
        files = Path(quorate.__file__).parent.rglob("*.py")
        modules = [compile(file.read_bytes(), file, "exec") for file in files]
        places = [place for module in modules for place in unguarded_loops(module)]
        self.assertFalse(places, "move each of these loops into a function of its own")
