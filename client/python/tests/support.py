"""Nodes that the tests share, and helpers for tests of the blocking client."""

import atexit
import functools
import os
import re
import subprocess
import sys
import unittest
from concurrent.futures import Future
from pathlib import Path
from typing import Any, NoReturn

import quorate
from nodes import PATIENCE, Cluster, clean_environment, fields, poll, release_ports
from nodes import in_thread as in_thread
from proxy import Proxy

atexit.register(release_ports)


@functools.cache
def _announce(reason: str) -> None:
    print(f"\nskipped: {reason}", file=sys.stderr)


def skip(reason: str) -> NoReturn:
    """Says once what is skipped. CI must skip nothing."""
    if os.environ.get("CI"):
        raise AssertionError(f"cannot run {reason}")
    _announce(reason)
    raise unittest.SkipTest(reason)


def server() -> str:
    program = os.environ.get("QUORATE_SERVER")
    if not program:
        skip("the tests with a node, because QUORATE_SERVER does not name the program quorate-server")
    return program


@functools.cache
def shared_node(is_secure: bool = False) -> Cluster:
    """Returns a cluster of one node. The secure one has four shards."""
    if is_secure and not Path(server()).with_name("quorate").exists():
        skip("the tests with TLS and users, because the program quorate is not beside the server")
    cluster = Cluster(server(), size=1, shards=4 if is_secure else 1, is_secure=is_secure)
    atexit.register(cluster.close)
    return cluster


def readme_examples() -> list[str]:
    """Returns the examples that are whole programs."""
    readme = (Path(__file__).parent.parent / "README.md").read_text(encoding="utf-8")
    return re.findall(r"```python\n(import .*?)```", readme, re.DOTALL)


class NodeTest(unittest.TestCase):
    """`self.name` is a name that no other test uses."""

    def setUp(self) -> None:
        self.cluster = shared_node()
        self.url = f"quorate://{self.cluster.nodes[0].address}"
        self.name = self.id()
        self.q = self.connect(self.url)

    def connect(self, url: str, **options: Any) -> quorate.Client:
        client = quorate.connect(url, **options)
        self.addCleanup(client.close)
        return client

    def proxy(self) -> tuple[Proxy, str]:
        proxy = Proxy(self.cluster.nodes[0].port)
        self.addCleanup(proxy.close)
        return proxy, f"quorate://{proxy.address}"

    def wait_for_lock(self, *, holding: int, waiting: int) -> None:
        def counts() -> tuple[int, int]:
            info = fields(self.cluster.call("LOCKINFO", self.name))
            return info["holding"], info["waiting"]

        poll(f"{holding} holders and {waiting} waiters", lambda: counts() == (holding, waiting))

    def stored_messages(self, topic: str) -> int:
        info = self.cluster.call("QINFO", topic)
        return int(fields(info)["messages"]) if info else 0

    def start_worker(self, worker: quorate.Worker) -> Future[None]:
        running = in_thread(worker.run)
        self.addCleanup(running.exception, PATIENCE)
        self.addCleanup(worker.stop)
        return running

    def start_program(self, source: str) -> subprocess.Popen[str]:
        """Runs Python code that has the client `q` and the test's `name`."""
        # A shell ignores SIGINT for the programs that it starts in the background.
        prelude = "import os, signal, sys, time, quorate; q = quorate.connect(); name = sys.argv[1]\n"
        prelude += "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        process = subprocess.Popen(
            [sys.executable, "-u", "-Wignore", "-c", prelude + source, self.name],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=Path(quorate.__file__).parent.parent,
            env=clean_environment() | {"QUORATE_URL": self.url},
        )
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.kill)
        return process


def next_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    return str(in_thread(process.stdout.readline).result(PATIENCE)).strip()
