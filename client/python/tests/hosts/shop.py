"""Runs the commands of the shop's manifest and systemd units, with only the files of its image."""

import json
import os
import re
import shutil
import signal
import sys
from pathlib import Path

import yaml

from nodes import PATIENCE, free_port

from .. import REPOSITORY
from .support import ProjectTest, request

SHOP = REPOSITORY / "examples/shop"
PROGRAMS = str(Path(sys.executable).parent)


def pods() -> dict[str, dict]:
    resources = yaml.safe_load_all((SHOP / "kubernetes.yaml").read_text())
    return {
        it["metadata"]["name"]: it["spec"]["template"]["spec"] for it in resources if it["kind"] != "Service"
    }


def unit(name: str) -> str:
    return (SHOP / "systemd" / name).read_text().replace("/opt/shop/.venv/bin", PROGRAMS)


class ShopTest(ProjectTest):
    def setUp(self) -> None:
        super().setUp()
        self.dockerfile = (SHOP / "Dockerfile").read_text()
        for source, target in re.findall(r"(?m)^COPY (examples/\S+) (\S+)$", self.dockerfile):
            copy = shutil.copytree if (REPOSITORY / source).is_dir() else shutil.copy
            copy(REPOSITORY / source, Path(self.project, target))
        self.web_port, self.health_port = free_port(), free_port()
        self.environment["PATH"] = f"{PROGRAMS}:{os.environ['PATH']}"
        self.environment["HEALTH_ADDRESS"] = f"127.0.0.1:{self.health_port}"

    def ship_an_order(self, worker_command: list[str], web_command: list[str]) -> None:
        self.start_in_project(*worker_command)
        worker = self.process
        self.wait_for("readiness", lambda: request(self.health_port, "GET", "/readyz") == (200, "ok\n"))
        # The last option counts.
        self.start_in_project(*web_command, "--host=127.0.0.1", f"--port={self.web_port}")
        self.wait_for(
            "the web server", lambda: request(self.web_port, "PUT", "/orders/7", {"items": ["tea"]})
        )
        self.assertEqual(request(self.web_port, "POST", "/orders/7/approval", {"approved": True})[0], 200)
        self.wait_for("the shipment", lambda: self.q.call("HGET", "{shop}totals", "shipped_cents") == b"450")
        for process, code in (worker, 0), (self.process, -signal.SIGTERM):
            process.terminate()
            self.assertEqual(process.wait(PATIENCE), code)

    def test_the_commands_of_the_manifest_ship_an_order(self) -> None:
        commands = {name: pod["containers"][0]["command"] for name, pod in pods().items()}
        self.ship_an_order(commands["shop-worker"], commands["shop-web"])
        self.assertIn(f"\nCMD {json.dumps(commands['shop-worker'])}\n", self.dockerfile)

    def test_the_worker_is_not_process_1(self) -> None:
        self.assertIs(pods()["shop-worker"]["shareProcessNamespace"], True)

    def test_systemd_accepts_the_units_and_their_commands_ship_an_order(self) -> None:
        units = {name: unit(name) for name in ("shop-worker.service", "shop-web.service")}
        self.write(units)
        # An unknown setting is only a warning.
        self.assertNotIn("shop-", self.run_to_end("systemd-analyze", "verify", *(f"./{it}" for it in units)))
        self.ship_an_order(*(re.findall("ExecStart=(.*)", text)[0].split() for text in units.values()))
