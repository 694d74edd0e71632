"""Tests the report with small tests that pass, fail, or fail only at their first run."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent

PYTHON = """
import os, unittest
def first_run(name):
    is_first = not os.path.exists(name)
    open(name, "w").close()
    return is_first
class Tests(unittest.TestCase):
    def test_good(self): pass
    def test_bad(self): self.fail("always wrong")
    def test_flaky(self): self.assertFalse(first_run("a"))
    def test_safety(self): self.assertFalse(first_run("b"))
"""
NODE = """
import { test } from "node:test";
import { existsSync, writeFileSync } from "node:fs";
const failOnce = (name) => () => { if (!existsSync(name)) { writeFileSync(name, ""); throw new Error("once"); } };
test("good", () => {});
test("bad", () => { throw new Error("always wrong"); });
test("flaky (a+b)", failOnce("a"));
test("safety", failOnce("b"));
"""


class Report(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.directory / "stages").write_text("stage 61 2 0\n")

    def call(self, script, *arguments):
        environment = os.environ | {"GATE_RESULTS": str(self.directory), "GATE_STAGE": "stage", "GATE_CONSOLE_FD": ""}
        words = [sys.executable, "-B", HERE / script, *arguments]
        return subprocess.run(words, cwd=self.directory, env=environment, capture_output=True, text=True, check=False)

    def record(self, file, text, *arguments):
        (self.directory / file).write_text(text)
        self.assertEqual(self.call("record.py", *arguments, file).returncode, 0)

    def expect(self, *last_lines, options=()):
        report = self.call("report.py", "--seconds=1", "--times=times", *options)
        self.assertEqual(report.stdout.splitlines()[-len(last_lines) :], list(last_lines), report.stderr)
        self.assertEqual(report.returncode, 0 if last_lines[-1].endswith(" 0 failed") else 1)
        return report.stdout

    def test_python_tests_get_one_rerun_unless_they_check_safety(self):
        self.record("some.py", PYTHON, "--rerun", "unittest", sys.executable)
        names = ("flaky stage: some.Tests.test_flaky", "FAILED stage: some.Tests.test_bad")
        output = self.expect(*names, "FAILED stage: some.Tests.test_safety", "2 passed, 2 failed")
        self.assertIn("always wrong", output)

    def test_node_tests_get_one_rerun_unless_they_check_safety(self):
        self.record("some.mjs", NODE, "--rerun", "node")
        names = ("flaky stage: some.mjs: flaky (a+b)", "FAILED stage: some.mjs: bad")
        self.assertIn("always wrong", self.expect(*names, "FAILED stage: some.mjs: safety", "2 passed, 2 failed"))

    def test_a_run_before_a_release_has_no_rerun(self):
        self.record("some.py", PYTHON, "--rerun", "unittest", sys.executable)
        self.expect("1 passed, 3 failed", options=["--no-rerun"])

    def test_a_flaky_test_does_not_fail_the_run(self):
        text = "\n".join(line for line in PYTHON.splitlines() if "test_bad" not in line and "safety" not in line)
        self.record("some.py", text, "--rerun", "unittest", sys.executable)
        self.expect("flaky stage: some.Tests.test_flaky", "2 passed, 0 failed")

    def test_files_that_die_or_have_no_test_fail(self):
        self.record("dies.py", PYTHON + "    def test_last(self): os._exit(0)\n", "--rerun", "unittest", sys.executable)
        self.record("broken.py", "import missing", "--rerun", "unittest", sys.executable)
        self.record("empty.mjs", "", "--rerun", "node")
        self.record("broken.mjs", "import 'missing'", "--rerun", "node")
        self.expect("0 passed, 4 failed")

    def test_commands_and_stages_fail_with_their_output(self):
        self.record("check", "echo the reason; exit 3", "command", "sh")
        (self.directory / "stages").write_text("stage 61 2 0\n+build 1 1 101\n")
        (self.directory / "+build.log").write_text("the error of the compiler")
        output = self.expect("0 passed, 2 failed")
        self.assertIn("the reason", output)
        self.assertIn("the error of the compiler", output)
