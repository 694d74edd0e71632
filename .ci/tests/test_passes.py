"""Tests which stages are owed, and when a stage gets or loses its pass."""

import signal

from small_clone import CORE, GateTest

FLAKY = """
import os, pathlib, unittest
class Tests(unittest.TestCase):
    def test_flaky(self):
        mark = pathlib.Path(os.environ["HOME"], "mark")
        self.addCleanup(mark.touch)
        self.assertTrue(mark.exists())
"""


class Passes(GateTest):
    def test_every_stage_is_in_the_core_or_owed_and_committed_passes_hold_on_a_new_machine(self):
        owed = self.owed()
        stages = (self.clone / ".ci/stages").read_text().splitlines()
        functions = [line.removeprefix("stage_").partition("(")[0] for line in stages if line.startswith("stage_")]
        self.assertCountEqual(CORE + owed, functions)
        self.assertCountEqual(self.gate("owed", CI=""), owed)
        self.record_times({})
        self.assertEqual(self.owed(), [])
        self.assertCountEqual(self.gate(), CORE)

    def test_a_changed_input_makes_its_stages_owed(self):
        some = {"units", "simulator", "scenarios", "manual", "bugs", "containers"}
        broad = some - {"bugs", "containers"}
        self.gate("owed", *some)
        for file, stages in {
            "docs/internals/testing.md": set(),
            # Its example in Rust is a doctest.
            "docs/coding/clients.md": {"manual", "units"},
            "client/go/client.go": {"scenarios", "manual"},
            "client/Cargo.toml": broad,
            "new/file": broad,
            "engine/src/lib.rs": broad,
            "engine/src/deliberate_bugs.rs": broad | {"bugs"},
            "compose.yaml": broad | {"containers"},
        }.items():
            with self.subTest(file):
                self.commit(file)
                self.assertEqual(set(self.owed()) & some, stages)
                self.assertEqual(set(self.gate("owed", *some)), stages)

    def test_the_commands_of_a_stage_are_its_inputs(self):
        some = {"units", "simulator", "bugs"}
        self.gate("owed", *some)
        for old, new, stages in [
            (".ci/sweep 8", ".ci/sweep 9", {"simulator"}),
            ("stage_bugs() { ", "stage_bugs() { true; ", {"bugs"}),
            ("build_simulator() { ", "build_simulator() { true; ", {"simulator", "bugs"}),
            ("\ncheck() { ", "\n# A comment.\ncheck() { ", set()),
            ("\noptimized_tests() { ", "\noptimized_tests() { true; ", some),
        ]:
            with self.subTest(new):
                self.commit(".ci/stages", (self.clone / ".ci/stages").read_text().replace(old, new))
                self.assertEqual(set(self.gate("owed", *some)), stages)

    def test_a_pass_with_other_seeds_does_not_count(self):
        self.gate("units", QUORATE_SEEDS="1..2")
        self.assertIn("units", self.owed())

    def test_a_run_in_the_working_tree_keeps_no_pass(self):
        self.assertEqual(self.gate("units", CI=""), ["units"])
        self.assertIn("units", self.owed())

    def test_only_owed_writes_into_the_clone_and_adds_the_passes_of_other_runs(self):
        self.gate("units")
        self.assertFalse((self.clone / ".ci/passed").exists())
        self.assertEqual(self.gate("owed", "units"), [])
        self.use_a_new_machine()
        self.assertNotIn("units", self.owed())

    def test_a_failed_stage_fails_the_run_and_gets_no_pass(self):
        self.probe(units="check false", models="false", **{"+simulator": "false"})
        self.assertEqual(self.gate("owed", "units", "simulator", "models", "go", status=1), ["units", "models", "go"])
        self.assertEqual(self.owed()[:3], ["units", "simulator", "models"])
        self.assertNotIn("go", self.owed())

    def test_a_failure_takes_a_committed_pass_away(self):
        self.probe(units='check test -z "${BROKEN-}"')
        self.gate("owed", "units")
        self.record_times({})
        self.gate("units", status=1, BROKEN="1")
        self.assertIn("units", self.owed())

    def test_a_pass_on_a_rerun_is_not_kept_and_all_has_no_rerun(self):
        self.commit("flaky.py", FLAKY)
        self.probe(units="tests --rerun unittest python3 flaky.py")
        self.assertEqual([self.gate("owed", "units") for _ in range(3)], [["units"], ["units"], []])
        (self.home / "mark").unlink()
        self.gate("all", "units", status=1)

    def test_an_ended_run_keeps_the_passes_of_the_stages_before_and_owed_continues_all(self):
        held = self.fifo("held")
        self.probe(simulator='[ -z "${HANG-}" ] || cat "$HOME/held"')
        some = ("units", "simulator", "models")
        self.gate("owed", *some)
        for number, status in ((signal.SIGTERM, 1), (signal.SIGINT, 1), (signal.SIGKILL, -signal.SIGKILL)):
            with self.subTest(number):
                gate = self.start("all", *some, HANG="1")
                with held.open("w"):
                    gate.send_signal(number)
                    self.assertEqual(gate.wait(), status)
                self.assertEqual(self.gate("owed", *some), ["simulator", "models"])

    def test_a_run_does_not_wait_for_another_and_both_keep_their_passes(self):
        held = self.fifo("held")
        self.probe(units='cat "$HOME/held"')
        first = self.start("units")
        with held.open("w"):
            self.assertEqual(self.gate("models"), ["models"])
        self.finish(first)
        self.assertFalse({"units", "models"} & set(self.owed()))

    def test_a_merge_conflict_keeps_both_sides_and_a_damaged_line_is_named(self):
        self.gate("owed", "units", "go")
        self.use_a_new_machine()
        text = (self.clone / ".ci/passed").read_text().replace("\ngo ", "\n=======\ngo ")
        self.commit(".ci/passed", f"<<<<<<< HEAD\n{text}>>>>>>> other\n".replace("\n", "\r\n"))
        self.assertFalse({"units", "go"} & set(self.owed()))
        self.commit(".ci/passed", "units 12\n")
        self.gate("--owed", status=1)
        self.assertIn(".ci/passed:1: this is no pass", self.output)
