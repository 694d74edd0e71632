"""Tests the report with small tests that pass, fail, or fail only at their first run."""

from small_clone import GateTest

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


class Report(GateTest):
    def expect(self, command, *last_lines, words=("units",)):
        self.probe(units=command)
        self.gate(*words, status=0 if last_lines[-1].endswith(" 0 failed") else 1)
        self.assertEqual(self.output.splitlines()[-len(last_lines) :], list(last_lines))
        return self.output.partition("== Failures")[2]

    def test_python_tests_get_one_rerun_unless_they_check_safety(self):
        self.commit("some.py", PYTHON)
        names = ("flaky units: some.Tests.test_flaky", "FAILED units: some.Tests.test_bad")
        command = "tests --rerun unittest python3 some.py"
        failures = self.expect(command, *names, "FAILED units: some.Tests.test_safety", "2 passed, 2 failed")
        self.assertIn("always wrong", failures)

    def test_node_tests_get_one_rerun_unless_they_check_safety(self):
        self.commit("some.mjs", NODE)
        names = ("flaky units: some.mjs: flaky (a+b)", "FAILED units: some.mjs: bad", "FAILED units: some.mjs: safety")
        self.assertIn("always wrong", self.expect("tests --rerun node some.mjs", *names, "2 passed, 2 failed"))

    def test_a_run_before_a_release_has_no_rerun(self):
        self.commit("some.py", PYTHON)
        self.expect("tests --rerun unittest python3 some.py", "1 passed, 3 failed", words=("all", "units"))

    def test_a_flaky_test_does_not_fail_the_run(self):
        lines = [line for line in PYTHON.splitlines() if "test_bad" not in line and "safety" not in line]
        self.commit("some.py", "\n".join(lines))
        self.expect(
            "tests --rerun unittest python3 some.py", "flaky units: some.Tests.test_flaky", "2 passed, 0 failed"
        )

    def test_files_that_die_or_have_no_test_fail(self):
        self.commit("dies.py", PYTHON + "    def test_last(self): os._exit(0)\n")
        self.commit("broken.py", "import missing")
        self.commit("empty.mjs", "")
        self.commit("broken.mjs", "import 'missing'")
        command = "tests --rerun unittest python3 dies.py broken.py; tests --rerun node empty.mjs broken.mjs"
        self.expect(command, "0 passed, 4 failed")

    def test_commands_and_stages_fail_with_their_output(self):
        self.commit("check", "echo the reason; exit 3")
        failures = self.expect("check sh check; echo the error of the compiler; exit 101", "0 passed, 2 failed")
        self.assertIn("the reason", failures)
        self.assertIn("the error of the compiler", failures)

    def test_a_failure_is_printed_while_its_command_runs(self):
        seen = self.fifo("seen")
        self.probe(units="""check timeout 60 sh -c 'echo one FAILED; cat "$HOME/seen"; false'""")
        gate = self.start("units")
        self.assertIn("!! units: one FAILED\n", gate.stdout)
        seen.write_text("")
        self.finish(gate, status=1)
        self.assertIn("0 passed, 1 failed", self.output)

    def test_the_recorded_time_stands_beside_the_new_one(self):
        self.gate("owed", "units")
        self.record_times({"units": 125})
        self.gate("units")
        self.assertRegex(self.output, r"\nunits .* passed  recorded +2 min 05 s")

    def test_an_unknown_stage_is_named(self):
        self.gate("owed", "unit", status=2)
        self.assertIn('there is no stage "unit"', self.output)
