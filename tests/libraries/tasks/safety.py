"""A shop with only `keep`, a name and a tag pays once, whatever happens."""

import binascii
import shutil
import signal
import subprocess
from http import HTTPStatus
from pathlib import Path

from nodes import Node, clean_environment, fields, poll

from .stage import SHARDS, Stage

_SHARD = binascii.crc_hqx(b"shop", 0) % 16384 * SHARDS // 16384


class Safety(Stage):
    def pay_once(self, language: str) -> None:
        # With this timeout, a busy machine causes no election.
        self.open_shop("--min-election-timeout=1s", size=5, is_secure=True)
        # This stands for the end of the default of 2 minutes. The task must raise it.
        self.cluster.call("QSET", "{shop}orders", "DEDUP", 1)
        self.assertIs(self.ask(language, "submit"), False)
        self.save_backup()

        # A worker dies after its payment, and the leader dies after the repetition.
        leader = poll("the leader", self.leader)
        kills = []

        def kill_worker() -> None:
            poll("the worker", lambda: kills).pop()()
            self.bank.incidents["deposit"] = lambda: leader.signal(signal.SIGKILL)
            kills.append(self.start_worker(language, "orders"))

        self.bank.incidents = {"deposit": kill_worker, "charge": lambda: HTTPStatus.BAD_GATEWAY}
        kills.append(self.start_worker(language, "orders"))
        self.until_waiting()
        self.assertRaises(OSError, leader.call, "PING")

        # A child dies after its payment. It returns as a dead letter, and then as a new job.
        kills.append(self.start_worker(language, "payments"))
        self.assertEqual([self.ask(language, "approve") for _ in range(2)], [True, False])
        poll("the death of the order", lambda: self.jobs("orders.dlq"))
        self.bank.incidents["charge"] = lambda: HTTPStatus.BAD_GATEWAY
        self.assertIs(self.ask(language, "retry"), True)
        self.remove_dead_payment()
        self.assertIs(self.ask(language, "retry"), True)
        self.assertIs(self.ask(language, "check"), True)

        # The grandchildren run after the end of their parents.
        kills.append(self.start_worker(language, "fees"))
        self.until_done("fees")
        self.assertIs(self.ask(language, "submit"), True)
        self.assert_paid_once(deposit=2, charge=3, fee=2)

        for kill in kills:
            kill()
        self.restore_backup()
        for task in "orders", "payments", "fees":
            self.start_worker(language, task)
        for command in "approve", "check", "submit":
            self.assertIs(self.ask(language, command), True)
        self.until_done("fees")
        self.assert_paid_once(deposit=3, charge=4, fee=3)

    def leader(self) -> Node | None:
        rows = map(fields, fields(self.cluster.call("STATUS"))["shards"])
        number = next((row["leader"] for row in rows if row["shard"] == _SHARD), None)
        return self.cluster.nodes[number - 1] if number else None

    def run_tool(self, *command: str | Path) -> None:
        variables = clean_environment() | {"QUORATE_SECRET_FILE": "keys/secret"}
        done = subprocess.run(
            command, capture_output=True, text=True, env=variables, cwd=self.cluster.directory
        )
        self.assertEqual(done.returncode, 0, done.stderr)

    def save_backup(self) -> None:
        tool = Path(self.server).resolve().with_name("quorate")
        self.run_tool(tool, f"--server={self.cluster.nodes[0].address}", "snapshot", "save", "backup")

    def restore_backup(self) -> None:
        nodes = self.cluster.nodes
        members = ",".join(f"{node.number}=127.0.0.1:{node.peer_port}" for node in nodes)
        for node in nodes:
            node.signal(signal.SIGKILL)
            data = self.cluster.directory / f"node{node.number}"
            shutil.rmtree(data)
            flags = f"--data-dir={data}", f"--node-id={node.number}", f"--initial-cluster={members}"
            self.run_tool(Path(self.server).resolve(), "restore", "backup", *flags)
        for node in nodes:
            node.start()
        self.cluster.wait_until_ready()

    def test_python(self) -> None:
        self.pay_once("python")

    def test_typescript(self) -> None:
        self.pay_once("typescript")

    def test_go(self) -> None:
        self.pay_once("go")

    def test_rust(self) -> None:
        self.pay_once("rust")
