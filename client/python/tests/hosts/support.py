"""Starts a host with all its processes, and shows its output if a test fails."""

import contextlib
import http.client
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from nodes import PATIENCE, Cluster, clean_environment, poll

from .. import REPOSITORY
from ..support import NodeTest, server

PACKAGE = REPOSITORY / "client" / "python"
PATCHES = {
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()\n",
    "eventlet": "import eventlet; eventlet.monkey_patch()\n",
}


class HostTest(NodeTest):
    def start(self, *command, cwd=PACKAGE, **environment):
        self._log = tempfile.NamedTemporaryFile()  # noqa: SIM115
        self.addCleanup(self._log.close)
        settings = {"QUORATE_URL": self.url, "HOST_PREFIX": self.name, "PYTHONDONTWRITEBYTECODE": "1"}
        self.process = subprocess.Popen(
            command,
            cwd=cwd,
            env=clean_environment() | settings | environment,
            stdin=subprocess.PIPE,
            stdout=self._log,
            stderr=self._log,
            start_new_session=True,
        )
        self.addCleanup(self._kill, self.process)

    def start_python(self, source, **environment):
        self.start(sys.executable, "-u", "-Wignore", "-c", source, **environment)

    def _kill(self, process):
        with process, contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    def log(self):
        return Path(self._log.name).read_text()

    def wait_for(self, what, probe):
        def checked():
            has_ended, result = self.process.poll() is not None, probe()
            assert result or not has_ended, f"the host has ended before: {what}"
            return result

        try:
            poll(what, checked)
        except AssertionError as error:
            self.fail(f"{error}\n{self.log()[-4000:]}")

    def words(self, key):
        return (self.q.get(self.name + key) or b"").decode().split()


class ProjectTest(HostTest):
    """Has a directory for an application, and a node of its own for its fixed names."""

    def setUp(self) -> None:
        self.cluster = Cluster(server(), size=1)
        self.addCleanup(self.cluster.close)
        self.name, self.url = self.id(), f"quorate://{self.cluster.nodes[0].address}"
        self.q = self.connect(self.url)
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.project = directory.name
        self.environment = {"QUORATE_URL": self.url, "QUORATE_SERVER_BINARY": server()}
        self.environment["PYTHONPATH"] = str(PACKAGE)

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            Path(self.project, name).parent.mkdir(parents=True, exist_ok=True)
            Path(self.project, name).write_text(text)

    def start_in_project(self, *command: str) -> None:
        self.start(*command, cwd=self.project, **self.environment)

    def run_to_end(self, *command: str) -> str:
        """Returns the output of a program that must succeed."""
        environment = clean_environment() | self.environment
        done = subprocess.run(
            command, cwd=self.project, env=environment, capture_output=True, text=True, timeout=3 * PATIENCE
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout + done.stderr


def request(port: int, method: str, path: str, body: object = None) -> tuple[int, str] | None:
    """Returns the status and the text, or None if nothing listens."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        try:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
        except ConnectionRefusedError:
            return None
        response = connection.getresponse()
        return response.status, response.read().decode()
