"""Real workers, and what the tests observe of them."""

import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from nodes import PATIENCE, clean_environment, poll

from ..support import shared_node
from .tasks import create_app

PACKAGE = Path(__file__).resolve().parents[2]
_numbers = itertools.count()


def write_metadata(directory):
    """Programs that run in this directory get the entry points, as after an installation."""
    project = (PACKAGE / "pyproject.toml").read_text()
    groups = re.findall(r'^\[project\.entry-points\."(.*)"\]\n((?:.+\n)+)', project, re.MULTILINE)
    metadata = Path(directory, "quorate-0.dist-info")
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: quorate\nVersion: 0\n")
    sections = (f"[{group}]\n{entries}".replace('"', "") for group, entries in groups)
    (metadata / "entry_points.txt").write_text("".join(sections))


class Worker:
    def __init__(self, name, arguments, environment, directory=PACKAGE):
        self.name = f"{name}@test"
        self._log = tempfile.NamedTemporaryFile()  # noqa: SIM115
        self.process = subprocess.Popen(
            [sys.executable, "-m", "celery", *arguments, f"--hostname={self.name}", "--loglevel=info"],
            cwd=directory,
            env=clean_environment() | {"PYTHONPATH": str(PACKAGE)} | environment,
            stdin=subprocess.DEVNULL,
            stdout=self._log,
            stderr=self._log,
            start_new_session=True,
        )

    def log(self):
        return Path(self._log.name).read_text()

    def wait_for_log(self, text):
        def probe():
            has_ended, log = self.process.poll() is not None, self.log()
            assert text in log or not has_ended, log
            return text in log

        poll(f"{self.name} logs {text!r}", probe)

    def kill(self):
        """Kills the worker together with its pool."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait(PATIENCE)

    def close(self):
        self.kill()
        self._log.close()


class Site:
    """An application with a prefix of its own. `cleanup` registers what must be ended."""

    def __init__(self, cleanup, url=None, options="", **settings):
        url = url or f"quorate://{shared_node().nodes[0].address}"
        self.prefix = f"site{next(_numbers)}:"
        self.url = f"{url}?prefix={self.prefix}{options}"
        self.app = create_app(self.url, **settings)
        self.client = self.app.client
        self._cleanup = cleanup
        self._environment = {"CELERY_TEST_URL": self.url, "CELERY_TEST_SETTINGS": json.dumps(settings)}

    def start_worker(self, name, *options):
        worker = Worker(name, ["--app=tests.celery_suite.tasks", "worker", *options], self._environment)
        self._cleanup(worker.close)
        return worker

    def command(self, *arguments):
        return subprocess.run(
            [sys.executable, "-m", "celery", "--app=tests.celery_suite.tasks", *arguments],
            cwd=PACKAGE,
            env=clean_environment() | self._environment,
            capture_output=True,
            text=True,
            timeout=PATIENCE,
        )

    def task(self, name, *arguments):
        """Returns a signature."""
        return self.app.tasks[name].s(*arguments)

    def runs(self, name):
        return [
            json.loads(line) for line in (self.client.get(f"{self.prefix}runs:{name}") or b"").splitlines()
        ]

    def wait_for_runs(self, name, count):
        poll(f"{count} runs of {name}", lambda: len(self.runs(name)) >= count)
        return self.runs(name)

    def open_gate(self, name):
        self.client.set(f"{self.prefix}gate:{name}", 1)

    def count(self, field, queue="celery"):
        info = self.client.call("QINFO", self.prefix + queue)
        return info[field] if info else 0

    def wait_for_count(self, field, count, queue="celery"):
        poll(f"{count} {field} in {queue}", lambda: self.count(field, queue) == count)

    def wait_for_leases(self, seconds):
        """Lets the leases that exist now grow older than this, by the cluster's own clock."""
        self.client.publish(f"{self.prefix}timer", "", delay=seconds)
        self.client.ack(*self.client.fetch(f"{self.prefix}timer", wait=PATIENCE))


class SiteTest(unittest.TestCase):
    def site(self, *arguments, **settings):
        return Site(self.addCleanup, *arguments, **settings)
