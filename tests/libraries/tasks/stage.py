"""What a test of the shop has: a cluster, a bank, and the shop's programs."""

import functools
import json
import os
import subprocess
import sys
import unittest
from collections import defaultdict
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from nodes import PATIENCE, Cluster, clean_environment, fields, in_thread, poll, release_ports

from . import ROOT

SHARDS = 4
_HERE = Path(__file__).parent


@functools.cache
def _command_of(language: str) -> list[str]:
    if language == "python":
        return [sys.executable, str(_HERE / "shop.py")]
    if language == "typescript":
        return ["node", str(_HERE / "shop.mjs")]
    if language == "rust":
        return [str(Path(os.environ["QUORATE_SERVER"]).absolute().with_name("scenario-driver")), "shop"]
    program = str(Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "tasks", "shop").resolve())
    subprocess.run(["go", "-C", str(_HERE / "go"), "build", "-buildvcs=false", "-o", program], check=True)
    return [program]


class Bank(ThreadingHTTPServer):
    """Pays once for each idempotency key."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Payment)
        self.keys: dict[str, list[str]] = defaultdict(list)
        """The key of each call, by what it pays for."""
        self.incidents: dict[str, Callable[[], HTTPStatus | None]] = {}
        """Each happens once, between the next such payment and its reply."""

    def payments(self) -> dict[str, int]:
        return {what: len(set(keys)) for what, keys in self.keys.items()}


class _Payment(BaseHTTPRequestHandler):
    server: Bank

    def do_POST(self) -> None:
        _, what, key = self.path.split("/")
        self.server.keys[what].append(key)
        incident = self.server.incidents.pop(what, lambda: None)
        self.send_response_only(incident() or HTTPStatus.OK)
        self.end_headers()


class Stage(unittest.TestCase):
    def open_shop(self, *flags: str, size: int, is_secure: bool = False) -> None:
        self.addCleanup(release_ports)
        self.server = os.environ["QUORATE_SERVER"]
        self.cluster = Cluster(self.server, *flags, size=size, shards=SHARDS, is_secure=is_secure)
        self.addCleanup(self.cluster.close)
        self.login = self.cluster.add_user("shop", "{shop}") if is_secure else ""
        self.bank = Bank()
        in_thread(lambda: self.bank.serve_forever(0.02))
        self.addCleanup(self.bank.server_close)
        self.addCleanup(self.bank.shutdown)

    def _variables(self) -> dict[str, str]:
        return clean_environment() | {
            "QUORATE_URL": f"quorate://{self.login}{','.join(node.address for node in self.cluster.nodes)}",
            "BANK_URL": f"http://127.0.0.1:{self.bank.server_port}",
            "PYTHONPATH": str(ROOT / "client" / "python"),
        }

    def start_worker(self, language: str, task: str) -> Callable[[], None]:
        """Returns the function that kills it."""
        process = subprocess.Popen([*_command_of(language), task], env=self._variables())

        def kill() -> None:
            process.kill()
            process.wait(PATIENCE)

        self.addCleanup(kill)
        return kill

    def ask(self, language: str, command: str) -> object:
        words = [*_command_of(language), command, "order:7"]
        return json.loads(subprocess.check_output(words, env=self._variables(), timeout=PATIENCE))

    def jobs(self, topic: str) -> list[dict[str, Any]]:
        return [fields(row) for row in self.cluster.call("PEEK", "{shop}" + topic, "CURSOR", 0)[1]]

    def until_done(self, task: str) -> None:
        poll(f"the end of all {task}", lambda: not self.jobs(task))

    def until_waiting(self) -> None:
        poll("the wait for approval", lambda: self.jobs("orders")[0].get("waits_for") == "inbox")

    def remove_dead_payment(self) -> None:
        """A retry of its order then spawns it again, with a new id."""
        poll("the death of the order", lambda: self.jobs("orders.dlq"))
        (payment,) = self.jobs("payments.dlq")
        self.assertEqual(self.cluster.call("QREMOVE", "{shop}payments.dlq", payment["id"]), 1)

    def assert_paid_once(self, **calls_min: int) -> None:
        self.assertEqual(self.bank.payments(), {"deposit": 1, "charge": 1, "fee": 1})
        for what, count in calls_min.items():
            self.assertGreaterEqual(len(self.bank.keys[what]), count, f"the {what} was not repeated")
