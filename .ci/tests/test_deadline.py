"""Tests what a landing runs before its deadline, and in which order."""

import signal
import time

from small_clone import CORE, GateTest

HOUR = 3600


class Deadline(GateTest):
    def landing(self, **variables):
        """Returns the stages that it runs after the core."""
        stages = self.gate(**variables)
        self.assertCountEqual(stages[: len(CORE)], CORE)
        return stages[len(CORE) :]

    def test_a_stage_starts_only_if_its_recorded_time_fits(self):
        self.gate("owed", "units", "simulator", "models")
        self.record_times({"units": HOUR, "simulator": 600})
        self.commit("engine/src/lib.rs")
        self.assertEqual(self.landing(), ["simulator", "models"])
        self.assertRegex(self.output, r"\nunits +60 min 00 s\nprocesses +no recorded time\n")
        self.assertEqual(self.gate("owed", "units"), ["units"])

    def test_the_core_runs_even_after_the_deadline(self):
        self.gate("owed", "units")
        self.commit("engine/src/lib.rs")
        self.assertEqual(self.landing(GATE_START=str(int(time.time()) - HOUR)), [])

    def test_the_time_of_a_stage_includes_its_missing_builds(self):
        self.gate("owed", "simulator", "bugs", "go")
        # The core has built the optimized programs before `go` needs them.
        self.record_times({"+simulator": HOUR, "+optimized": HOUR})
        self.commit("engine/src/deliberate_bugs.rs")
        self.assertEqual(self.landing(), ["go"])
        self.gate("bugs")
        self.assertEqual(self.landing(), ["simulator"])
        # That the build was quick the last time says nothing about the next change.
        self.commit("engine/src/deliberate_bugs.rs")
        self.assertEqual(self.landing(), ["go"])

    def test_failed_stages_come_first_then_the_concerned_and_then_the_longest_owed(self):
        self.probe(sentinel='[ -z "${BROKEN-}" ]')
        for stage in ("full-load", "go", "simulator", "released-clients", "units"):
            self.gate(stage)
        self.gate("sentinel", status=1, BROKEN="1")
        self.commit("engine/src/lib.rs")
        self.assertEqual(self.landing(), ["sentinel", "units", "simulator", "full-load", "go", "released-clients"])
        self.commit("client/go/client.go")
        self.assertEqual(self.landing()[0], "go")

    def test_an_owed_stage_that_fails_fails_the_landing(self):
        self.gate("units")
        self.probe(units="check false")
        self.gate(status=1)
        self.assertIn("FAILED units: false", self.output)

    def test_the_deadline_ends_a_stage_with_its_nodes_and_the_stage_stays_owed(self):
        node = self.fifo("node")
        self.gate("owed", "units", "models")
        # Like many a node, this process has a session of its own, and is frozen.
        self.probe(units="""check setsid --wait sh -c 'exec >"$HOME/node"; echo; kill -STOP $$; exec sleep 600'""")
        gate = self.start()
        with node.open() as pipe:
            pipe.readline()
            gate.send_signal(signal.SIGALRM)
            self.assertEqual(pipe.read(), "")
        self.assertEqual(self.finish(gate)[len(CORE) :], ["units"])
        self.assertIn("== units: ended after", self.output)
        self.assertLessEqual({"units", "models"}, set(self.owed()))

    def test_the_deadline_comes_by_itself(self):
        self.gate("owed", "units")
        self.probe(units="sleep 600")
        self.landing(GATE_START=str(int(time.time()) - 44 * 60 + 6))
        self.assertIn("units", self.owed())

    def test_the_deadline_does_not_end_the_core_and_does_not_hide_a_failure(self):
        held = self.fifo("held")
        self.gate("owed", "units")
        for stage, status, verdict in (("suites", 0, "passed"), ("units", 1, "FAILED")):
            with self.subTest(stage):
                self.probe(**{stage: f'check test {status} = 0; cat "$HOME/held"'})
                gate = self.start()
                with held.open("w"):
                    gate.send_signal(signal.SIGALRM)
                self.finish(gate, status)
                self.assertIn(f"== {stage}: {verdict} after", self.output)

    def test_two_stages_that_mostly_wait_run_together_and_others_alone(self):
        self.fifo("meeting")
        self.probe(go='cat "$HOME/meeting"', rust='echo >"$HOME/meeting"')
        self.gate("go", "rust", "scenarios")
        events = [line.split()[1] for line in self.output.splitlines() if line.startswith("== ") and "+" not in line]
        self.assertCountEqual(events[:4], ["go", "rust", "go:", "rust:"])
