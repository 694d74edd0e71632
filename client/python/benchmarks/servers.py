"""The servers that the benchmarks start. Importing it selects the package of this checkout."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE.parent), str(HERE.parents[2] / "tests" / "libraries" / "scenarios")]

from nodes import Cluster, free_port, poll  # noqa: E402


@contextlib.contextmanager
def running(
    command: list[str], stdout: int = subprocess.DEVNULL, **environment: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program, and kills it in the end together with its children."""
    with subprocess.Popen(
        command, cwd=HERE, env=os.environ | environment, stdout=stdout, start_new_session=True
    ) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def start_redis(stack: contextlib.ExitStack) -> str:
    """Starts a redis-server that syncs each write, and returns its URL."""
    port, directory = free_port(), stack.enter_context(tempfile.TemporaryDirectory())
    options = {"bind": "127.0.0.1", "port": port, "dir": directory, "save": ""}
    options |= {"appendonly": "yes", "appendfsync": "always"}
    words = [word for name, value in options.items() for word in (f"--{name}", str(value))]
    stack.enter_context(running(["redis-server", *words]))

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    poll("redis-server listens", is_listening)
    return f"redis://127.0.0.1:{port}"


def start_cluster(stack: contextlib.ExitStack, server: str, size: int, *flags: str) -> Cluster:
    """Starts a cluster with one shard."""
    return stack.enter_context(contextlib.closing(Cluster(server, *flags, size=size)))
