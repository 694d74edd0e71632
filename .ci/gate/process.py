"""Runs the command of a stage with a log of its own, and ends it with all that it has started."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

GRACE_SECONDS = 20


class Exit(NamedTuple):
    status: int
    processor_seconds: float


def _memory_directory() -> str | None:
    """The syncs of a node in memory wait for no other program. Docker gives a container too little of it."""
    with contextlib.suppress(OSError):
        memory = os.statvfs("/dev/shm")
        if memory.f_bavail * memory.f_frsize >= 6 << 30 and not memory.f_flag & os.ST_NOEXEC:
            return "/dev/shm"
    return None


def _signal_all(group: int, memory: str, number: int) -> bool:
    """Returns whether a process was left. Tests start nodes in other groups, but with the variables of their stage."""
    with contextlib.suppress(OSError):
        os.killpg(group, number)
    is_any_left = False
    for variables in Path("/proc").glob("[0-9]*/environ"):
        with contextlib.suppress(OSError):
            if os.fsencode(f"GATE_MEMORY={memory}") in variables.read_bytes().split(b"\0"):
                os.kill(int(variables.parent.name), number)
                is_any_left = True
    return is_any_left


def _end(group: int, memory: str) -> None:
    _signal_all(group, memory, signal.SIGTERM)
    limit = time.monotonic() + GRACE_SECONDS
    # A test may have frozen a node.
    while _signal_all(group, memory, signal.SIGCONT) and time.monotonic() < limit:
        time.sleep(0.1)
    _signal_all(group, memory, signal.SIGKILL)


def _start(name: str, words: list[str], log: Path, memory: str) -> subprocess.Popen[bytes]:
    # The output of a stage goes to its log. Its failures also go to the console.
    with log.open("w") as output, open(os.dup(sys.stdout.fileno()), "w") as console:
        return subprocess.Popen(
            words,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=os.environ | {"GATE_STAGE": name, "GATE_MEMORY": memory, "GATE_CONSOLE_FD": str(console.fileno())},
            pass_fds=[console.fileno()],
            process_group=0,
        )


async def execute(name: str, words: list[str], log: Path) -> Exit:
    with TemporaryDirectory(prefix="quorate-gate.", dir=_memory_directory(), ignore_cleanup_errors=True) as memory:
        os.chmod(memory, 0o1777)
        process = _start(name, words, log, memory)
        try:
            _, status, usage = await asyncio.to_thread(os.wait4, process.pid, 0)
        except asyncio.CancelledError:
            await asyncio.to_thread(_end, process.pid, memory)
            raise
        process.returncode = os.waitstatus_to_exitcode(status)
        return Exit(process.returncode, usage.ru_utime + usage.ru_stime)
