"""Runs the gate in a small repository, with the real table of stages. Each stage and build runs the script `probe`."""

import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

CORE = ["text", "releases", "library-lints", "clippy", "suites", "safety"]


class GateTest(unittest.TestCase):
    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.clone = self.home / "clone"
        shutil.copytree(
            Path(__file__).parents[1], self.clone / ".ci", ignore=shutil.ignore_patterns("passed", "__pycache__")
        )
        for program in ("cargo", "sync"):
            (self.home / program).symlink_to(shutil.which("true"))
        self.environment = {"PATH": f"{self.home}:{os.environ['PATH']}", "HOME": str(self.home), "CI": "true"}
        self.git("init")
        stages = (self.clone / ".ci/stages").read_text()
        # A stage or a build of the table that has no function still fails.
        (self.clone / ".ci/stages").write_text(stages.replace('\n"$1"\n', '\ndeclare -F "$1"\nsource ./probe\n'))
        (self.clone / ".ci/tools").write_text("#!/bin/sh")
        (self.clone / ".gitignore").write_text("/target")
        self.commit("probe", "")

    def git(self, *words):
        git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com"]
        subprocess.run([*git, *words], cwd=self.clone, env=self.environment, capture_output=True, check=True)

    def commit(self, file, text=None):
        path = self.clone / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(os.urandom(8).hex() if text is None else text)
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--message", file)

    def probe(self, **commands):
        """Gives these stages a command."""
        cases = "".join(f"{stage}) {command} ;;\n" for stage, command in commands.items())
        self.commit("probe", f"case $GATE_STAGE in\n{cases}esac")

    def fifo(self, name):
        os.mkfifo(self.home / name)
        return self.home / name

    def start(self, *words, **variables):
        gate = subprocess.Popen(
            ["bash", self.clone / ".ci/run", *words],
            env=self.environment | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.enterContext(gate)
        self.addCleanup(gate.terminate)
        return gate

    def finish(self, gate, status=0):
        """Returns the stages in the order of their starts."""
        self.output = gate.stdout.read()
        self.assertEqual(gate.wait(), status, self.output)
        return re.findall(r"^== ([a-z-]+)$", self.output, re.MULTILINE)

    def gate(self, *words, status=0, **variables):
        return self.finish(self.start(*words, **variables), status)

    def owed(self, **variables):
        self.assertEqual(self.gate("--owed", **variables), [])
        return [line.split()[0] for line in self.output.splitlines()]

    def use_a_new_machine(self):
        shutil.rmtree(self.home / ".cache")

    def record_times(self, seconds):
        """Commits the passes with these times, and moves to a machine that knows only them."""
        text = (self.clone / ".ci/passed").read_text()
        for name, time in seconds.items():
            text, count = re.subn(rf"^({re.escape(name)} +\S+ +\S+ +)\d+", rf"\g<1>{time}", text, flags=re.MULTILINE)
            self.assertEqual(count, 1, name)
        self.commit(".ci/passed", text)
        self.use_a_new_machine()
