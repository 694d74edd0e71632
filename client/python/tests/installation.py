"""Installs the package as a user does, and runs the first example of the README with it.

    QUORATE_SERVER=PROGRAM python3 -m unittest tests.installation

It needs pip 22.3 or later, git, and a package index for the build backend. The git URL names the
last commit, and the wheel has the files of the working tree.
"""

import signal
import subprocess
import sys
import tempfile
import unittest
import venv
import zipfile
from pathlib import Path

from nodes import PATIENCE, Node, at_once, clean_environment, fields, free_port, poll

from . import REPOSITORY
from .support import readme_examples, server

PACKAGE = REPOSITORY / "client" / "python"


def output(*command: object) -> str:
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True)
    assert result.returncode == 0, f"{command} has failed:\n{result.stdout}{result.stderr}"
    return result.stdout.strip()


class InstallationTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory(prefix="quorate-")
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def start(self, *command: object) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            list(map(str, command)), cwd=self.directory, env=clean_environment(), stdout=subprocess.DEVNULL
        )
        self.addCleanup(process.wait, PATIENCE)
        self.addCleanup(process.terminate)
        return process

    def build_wheel(self) -> Path:
        output(sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", self.directory, PACKAGE)
        (wheel,) = self.directory.glob("quorate-*-py3-none-any.whl")
        sources = {str(file.relative_to(PACKAGE)) for file in (PACKAGE / "quorate").rglob("*.py")}
        with zipfile.ZipFile(wheel) as archive:
            names = {name for name in archive.namelist() if ".dist-info/" not in name}
        self.assertEqual(names, sources | {"quorate/py.typed"})
        return wheel

    def install(self, source: str) -> Path:
        """Returns the Python of a new environment that has only this package."""
        commit = output("git", "-C", REPOSITORY, "rev-parse", "HEAD")
        git_url = f"git+{REPOSITORY.as_uri()}@{commit}#subdirectory=client/python"
        venv.create(self.directory / source, symlinks=True)
        python = self.directory / source / "bin" / "python"
        pip = [sys.executable, "-m", "pip", "--python", python]
        output(*pip, "install", git_url if source == "git" else self.build_wheel())
        installed = (self.directory / source).glob("lib/*/site-packages/*.dist-info")
        self.assertEqual([path.name.partition("-")[0] for path in installed], ["quorate"])
        return python

    def test_the_first_example_runs_after_each_kind_of_installation(self) -> None:
        pythons = at_once(self.install, ["wheel", "git"])
        # Each of the three nodes has three ports.
        node = Node(1, self.directory, free_port(1, 2, 10, 11, 12, 20, 21, 22))
        self.start(Path(server()).absolute(), "dev", f"--base-port={node.port}")
        poll("the cluster is ready", node.is_ready)
        example = readme_examples()[0].replace("quorate://127.0.0.1", f"quorate://{node.address}")
        for runs, python in enumerate(pythons, 1):
            program = self.start(python, "-I", "-Werror", "-c", example)

            def has_ended(runs: int = runs, program: subprocess.Popen[bytes] = program) -> bool:
                emails = fields(node.call("QINFO", "{images}emails") or ["messages", 0])["messages"]
                return emails == runs or program.poll() is not None

            poll("the job is done", has_ended)
            program.send_signal(signal.SIGTERM)
            self.assertEqual((program.wait(PATIENCE), node.call("GETDEL", "invoice:7")), (0, "paid"))
            events = node.call("QHISTORY", "{images}jobs", "OUTCOME", "done")[1]
            self.assertEqual([fields(event)["result"] for event in events], ["json:6"] * runs)
            self.assertEqual(node.call("KEYS", "*"), [])
            self.assertEqual(node.call("QFORGET", "{images}jobs", "OLDER", "0"), 1)
