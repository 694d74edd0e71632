"""Runs the gate in a small repository, with the real table of stages. Each stage runs the script `probe` instead."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ALWAYS = {"text", "suites", "safety", "releases"}
STAND_INS = """
for name in $(compgen -A function build_); do eval "$name() { :; }"; done
for name in $(stage_table | cut -d ' ' -f 1); do eval "stage_$name() { source probe; }"; done
sync() { :; }
chrt() { :; }
"""
FLAKY = """
import os, pathlib, unittest
class Tests(unittest.TestCase):
    def test_flaky(self):
        mark = pathlib.Path(os.environ["XDG_CACHE_HOME"], "mark")
        self.addCleanup(mark.touch)
        self.assertTrue(mark.exists())
"""


class Reuse(unittest.TestCase):
    def setUp(self):
        self.cache = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.clone = self.cache / "clone"
        shutil.copytree(Path(__file__).parents[1], self.clone / ".ci")
        for program in ("cargo", "rustc"):
            (self.cache / program).symlink_to(shutil.which("true"))
        self.environment = {
            "PATH": f"{self.cache}:{os.environ['PATH']}",
            "HOME": str(self.cache),
            "XDG_CACHE_HOME": str(self.cache),
            "CI": "true",
        }
        self.git("init")
        self.commit(".ci/stages", (self.clone / ".ci/stages").read_text() + STAND_INS)
        self.commit(".ci/tools", '#!/bin/sh\necho "$TOOL_VERSION"')
        self.commit("probe", "")

    def git(self, *words):
        git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com"]
        subprocess.run([*git, *words], cwd=self.clone, env=self.environment, capture_output=True, check=True)

    def commit(self, file, text="changed"):
        (self.clone / file).parent.mkdir(parents=True, exist_ok=True)
        (self.clone / file).write_text(text)
        self.git("add", ".")
        self.git("commit", "--message", file)

    def start(self, *names, **variables):
        words = [self.clone / ".ci/run", *names]
        return subprocess.Popen(words, env=self.environment | variables, stdout=subprocess.PIPE, text=True)

    def stages_run(self, *names, status=0, **variables):
        with self.start(*names, **variables) as gate:
            self.output = gate.stdout.read()
        self.assertEqual(gate.returncode, status, self.output)
        return {line.split()[1] for line in self.output.splitlines() if " has ended after " in line and "+" not in line}

    def test_pieces_add_up_and_a_change_runs_the_stages_that_read_it(self):
        everything = self.stages_run("first", "compute") | self.stages_run("nodes", "libraries", "alone")
        self.assertEqual(self.stages_run(), ALWAYS)
        reused = self.output.split("== Reused")[1].splitlines()[1]
        self.assertEqual(set(reused.split()), everything - ALWAYS)
        some = ("simulator", "scenarios", "manual")
        self.commit("docs/coding/steps.md")
        self.assertEqual(self.stages_run(*some), {"manual"})
        self.stages_run("units")
        # Its example in Rust is a doctest.
        self.commit("docs/coding/clients.md")
        self.assertEqual(self.stages_run(*some, "units"), {"manual", "units"})
        self.commit("client/go/client.go")
        self.assertEqual(self.stages_run(*some), {"scenarios", "manual"})
        for file in ("client/Cargo.toml", "new/file"):
            self.commit(file)
            self.assertEqual(self.stages_run(*some), set(some))
        self.commit("engine/src/lib.rs")
        self.assertEqual(self.stages_run(), everything)

    def test_the_times_of_all_runs_are_kept(self):
        self.stages_run("text", "units")
        self.stages_run("text")
        self.assertRegex(self.output, r"\ntext .* passed  last time +0 min")
        rows = [line.split("\t") for line in (self.cache / "quorate/target/gate-times.tsv").read_text().splitlines()]
        self.assertEqual([row[2] for row in rows if "+" not in row[2]], ["text", "units", "text"])

    def test_variables_and_tools_are_inputs(self):
        for variables in ({}, {"QUORATE_SEEDS": "1..2"}, {"TOOL_VERSION": "2"}):
            self.assertEqual(self.stages_run("units", **variables), {"units"})
        self.assertEqual(self.stages_run("units"), set())

    def test_a_run_in_the_working_tree_keeps_no_pass(self):
        self.stages_run("units", CI="", CARGO_TARGET_DIR=str(self.cache / "quorate/target"))
        self.assertEqual(self.stages_run("units"), {"units"})

    def test_all_reuses_nothing_and_its_failure_removes_the_pass(self):
        self.commit("probe", 'check test -z "${BROKEN-}"')
        self.stages_run("units")
        self.stages_run("all", "units", status=1, BROKEN="1")
        self.assertEqual(self.stages_run("units"), {"units"})

    def test_a_pass_on_a_rerun_is_not_kept(self):
        self.commit("flaky.py", FLAKY)
        self.commit("probe", "tests --rerun unittest python3 flaky.py")
        self.assertEqual([self.stages_run("units") for _ in range(3)], [{"units"}, {"units"}, set()])

    def test_a_failure_is_printed_while_its_command_runs(self):
        os.mkfifo(self.cache / "seen")
        self.commit("probe", """check timeout 60 sh -c 'echo one FAILED; cat "$HOME/seen"; false'""")
        with self.start("units") as gate:
            self.assertIn("!! units: one FAILED\n", gate.stdout)
            (self.cache / "seen").write_text("")
            self.assertIn("0 passed, 1 failed", gate.stdout.read())
