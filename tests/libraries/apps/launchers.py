"""Stops a busy app under real launchers. It needs npm and unshare, and uv beside this Python."""

import json
import os
import shlex
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from nodes import PATIENCE

from .process import AppProcess, Launcher
from .stage import Stage

# The kernel merges a signal and its copy if they come at once, so one stop proves little.
STOPS_OF_GROUP = 5
COPY_ARRIVES_WITHIN_MS = 300


def signal_launcher(app: AppProcess) -> None:
    app.process.terminate()


def signal_group(app: AppProcess) -> None:
    os.killpg(app.process.pid, signal.SIGTERM)


def signal_child(app: AppProcess) -> None:
    pid = app.process.pid
    os.kill(int(Path(f"/proc/{pid}/task/{pid}/children").read_text()), signal.SIGTERM)


class Launchers(Stage):
    def setUp(self) -> None:
        super().setUp()
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def uv_run(self, command: list[str]) -> list[str]:
        options = ["--no-project", "--no-config", "--offline", "--no-cache", f"--python={sys.executable}"]
        return [str(Path(sys.executable).with_name("uv")), "run", *options, "--", *command]

    def npm_start(self, command: list[str]) -> list[str]:
        package = {"scripts": {"start": f"exec {shlex.join(command)}"}}
        (self.directory / "package.json").write_text(json.dumps(package))
        return ["npm", "start", "--silent", "--offline", "--no-update-notifier", f"--prefix={self.directory}"]

    def script(self, command: list[str]) -> list[str]:
        (self.directory / "start.sh").write_text(f"exec {shlex.join(command)}\n")
        return ["sh", str(self.directory / "start.sh")]

    def process_1(self, command: list[str]) -> list[str]:
        user = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
        return ["unshare", *user, "--pid", "--fork", "--kill-child", *command]

    def check_stop(self, launcher: Launcher, stop: Callable[[AppProcess], None]) -> None:
        """Two jobs run and finish, and the third has no slot."""
        (topic,) = self.topics(1)
        self.submit(topic, "gate go", count=3)
        app = self.start(topic, launcher=launcher, concurrency=2, grace_ms=600_000)
        app.wait_for("began", 2)
        app.until_health(alive=True, ready=True)
        stop(app)
        app.until_health(alive=True, ready=False)
        self.let_time_pass(COPY_ARRIVES_WITHIN_MS)
        app.send("open go")
        self.assertIsNone(app.exit_error())
        self.assertEqual((self.failures(topic), app.events("log")), ([0], []))

    def check_both_ways(self, launcher: Launcher) -> None:
        self.check_stop(launcher, signal_launcher)
        for _ in range(STOPS_OF_GROUP):
            self.check_stop(launcher, signal_group)

    def test_uv_run(self) -> None:
        self.check_both_ways(self.uv_run)

    def test_npm_start(self) -> None:
        self.check_both_ways(self.npm_start)

    def test_a_shell_script(self) -> None:
        self.check_stop(self.script, signal_launcher)
        self.check_stop(self.script, signal_group)

    def test_as_process_1(self) -> None:
        self.check_stop(self.process_1, signal_child)


class WithoutHandler(Launchers):
    def test_the_library_handles_no_signal(self) -> None:
        for number in signal.SIGTERM, signal.SIGINT:
            # A shell ignores SIGINT for the programs that it starts in the background.
            app = self.start_idle(
                *self.topics(1), launcher=lambda it: ["env", "--default-signal", *it], without_handler=True
            )
            app.process.send_signal(number)
            self.assertEqual(app.process.wait(PATIENCE), -number)


class Python(Launchers):
    language = "blocking"


class Asyncio(Launchers):
    language = "asyncio"


class TypeScript(WithoutHandler):
    language = "typescript"


class Go(WithoutHandler):
    language = "go"


class Rust(WithoutHandler):
    language = "rust"
