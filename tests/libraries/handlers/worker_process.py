"""A process that runs handlers, and the events that it reports."""

import contextlib
import json
import os
import queue
import resource
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from nodes import PATIENCE, Cluster, clean_environment, in_thread

# A loop that catches every error may use a second until its library ends it, and several may run.
_FROZEN_AFTER_CPU_SECONDS = 10
_BUSY_CPU_SECONDS = 0.5


@dataclass(frozen=True)
class Event:
    event: str
    text: str = ""
    topic: str = ""
    attempt: int = 0
    failures: int = 0


class BrokenWorkerError(Exception):
    """Its arguments are the kind of the fault and the details."""


class WorkerProcess:
    def __init__(self, command: list[str], cluster: Cluster) -> None:
        url = "quorate://" + ",".join(node.address for node in cluster.nodes)
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115
        self._events: queue.SimpleQueue[Event | None] = queue.SimpleQueue()
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # For SIGQUIT.
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            env=clean_environment() | {"QUORATE_URL": url},
        )
        self._reader = in_thread(self._read)

    def _read(self) -> None:
        assert self._process.stdout
        try:
            for line in self._process.stdout:
                if line.endswith(b"\n"):
                    self._events.put(Event(**json.loads(line)))
        finally:
            self._events.put(None)

    def close(self) -> None:
        self._process.kill()
        with self._process, self._errors:
            self._reader.result()

    def until_tick(self) -> Iterator[Event]:
        for event in self._until_end("the worker is frozen"):
            if event.event == "tick":
                return
            yield event
        raise BrokenWorkerError("the worker has crashed", self._last_words())

    def terminate(self) -> Iterator[Event]:
        self._process.terminate()
        yield from self._until_end("SIGTERM does not end the worker")
        if self._process.wait(PATIENCE) != 0:
            raise BrokenWorkerError("the worker has crashed", self._last_words())

    def _until_end(self, fault: str) -> Iterator[Event]:
        """A busy machine lets time pass, so that counts only for a process that is idle."""
        cpu_before, deadline = self._cpu_seconds(), time.monotonic() + PATIENCE
        cpu_limit = cpu_before + _FROZEN_AFTER_CPU_SECONDS
        while True:
            try:
                event = self._events.get(timeout=0.2)
            except queue.Empty:
                if (cpu := self._cpu_seconds()) > cpu_limit:
                    break
                if cpu > cpu_before + _BUSY_CPU_SECONDS:
                    cpu_before, deadline = cpu, time.monotonic() + PATIENCE
            else:
                if event is None:
                    return
                if event.event == "spins":
                    # The test has failed already, so it need not be patient.
                    cpu_limit = self._cpu_seconds() + _BUSY_CPU_SECONDS
                yield event
            if time.monotonic() > deadline:
                break
        limit = "time" if time.monotonic() > deadline else "processor time"
        # Python and Go then print their stacks.
        self._process.send_signal(signal.SIGQUIT)
        raise BrokenWorkerError(fault, f"its {limit} is over; {self._last_words()}")

    def _cpu_seconds(self) -> float:
        """Returns 0 on a system without /proc."""
        with contextlib.suppress(OSError):
            numbers = Path(f"/proc/{self._process.pid}/stat").read_text().rpartition(")")[2].split()
            return (int(numbers[11]) + int(numbers[12])) / os.sysconf("SC_CLK_TCK")
        return 0

    def _last_words(self) -> str:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(PATIENCE)
        self._errors.seek(0)
        errors = self._errors.read().decode(errors="replace")
        return f"its exit code is {self._process.returncode}\n{errors[-4000:]}"
