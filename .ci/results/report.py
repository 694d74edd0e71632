"""Ends a run of the gate: reruns failed process tests, records the passes, and prints the times and all failures.

The failures come last, because a long output is cut at its beginning.
"""

import argparse
import contextlib
import csv
import os
import sys
import time
from pathlib import Path
from typing import NamedTuple

from outcomes import Batch, Outcome, excerpt, results_directory
from runners import RUNNERS

RERUNS_MAX = 10
"""So many failures are no accident."""
SLOWEST_TESTS = 15
LINES_OF_ALL_FAILURES = 600


class Stage(NamedTuple):
    name: str
    seconds: int
    processor_seconds: int
    status: int


class Finding(NamedTuple):
    stage: str
    name: str
    output: str


def passes_alone(batch: Batch, outcome: Outcome) -> bool:
    os.chdir(batch.directory)
    environment = dict(os.environ)
    with (results_directory() / "reruns.log").open("a") as log, contextlib.redirect_stdout(log):
        os.environ.clear()
        os.environ.update(batch.environment)
        outcomes = RUNNERS[batch.runner](outcome.alone)
    os.environ.clear()
    os.environ.update(environment)
    return all(again.failure is None for again in outcomes) and any(again.name == outcome.name for again in outcomes)


def judge(batches: list[Batch], may_rerun: bool) -> tuple[list[Finding], list[Finding]]:
    """Returns the flaky tests and the failed ones."""
    failures = [(batch, outcome) for batch in batches for outcome in batch.outcomes if outcome.failure is not None]
    may_rerun = may_rerun and len(failures) <= RERUNS_MAX
    flaky: list[Finding] = []
    failed: list[Finding] = []
    for batch, outcome in failures:
        gets_rerun = may_rerun and batch.may_rerun and outcome.alone and "safety" not in outcome.name.lower()
        is_flaky = gets_rerun and passes_alone(batch, outcome)
        (flaky if is_flaky else failed).append(Finding(batch.stage, outcome.name, outcome.failure or ""))
    return flaky, failed


def read_lines(name: str) -> list[str]:
    """Reads a list that .ci/run has written."""
    path = results_directory() / name
    return path.read_text().splitlines() if path.exists() else []


def record_passes(stages: list[Stage], findings: list[Finding]) -> None:
    """Keeps a pass for each stage that has run to its end without a finding. Any other stage loses its pass."""
    passed = {stage.name for stage in stages} - {finding.stage for finding in findings}
    for line in read_lines("pass-files"):
        name, file = line.split(maxsplit=1)
        if name in passed:
            Path(file).parent.mkdir(exist_ok=True)
            Path(file).touch()
        else:
            Path(file).unlink(missing_ok=True)


def minutes(seconds: float) -> str:
    return f"{int(seconds) // 60:3} min {int(seconds) % 60:02} s"


def result_of(stage: Stage, failed: list[Finding]) -> str:
    return "FAILED" if any(finding.stage == stage.name for finding in failed) else "passed"


def keep_times(file: Path, commit: str, stages: list[Stage], failed: list[Finding]) -> dict[str, int]:
    """Appends a row for each stage. Returns the seconds that each stage took when it passed last."""
    date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    with file.open("a+", newline="") as kept:
        kept.seek(0)
        earlier = {row[2]: int(row[3]) for row in csv.reader(kept, "excel-tab") if row[-1:] == ["passed"]}
        rows = ((date, commit, *stage[:3], result_of(stage, failed)) for stage in stages)
        csv.writer(kept, "excel-tab").writerows(rows)
    return earlier


def print_times(
    stages: list[Stage], batches: list[Batch], failed: list[Finding], earlier: dict[str, int], seconds: float
) -> None:
    print("\n== Stages; + marks a build or an installation")
    for stage in stages:
        line = f"{stage.name:18}{minutes(stage.seconds)}  CPU {minutes(stage.processor_seconds)}"
        before = f"  last time {minutes(earlier[stage.name])}" if stage.name in earlier else ""
        print(f"{line}  {result_of(stage, failed)}{before}")
    print(f"{'total':18}{minutes(seconds)}  CPU {minutes(sum(stage.processor_seconds for stage in stages))}")
    print("\n== The slowest tests and commands")
    times = [(outcome.seconds, batch.stage, outcome.name) for batch in batches for outcome in batch.outcomes]
    for test_seconds, stage_name, name in sorted(times, reverse=True)[:SLOWEST_TESTS]:
        print(f"{test_seconds:6.0f} s  {stage_name}: {name[:140]}")


def print_findings(title: str, findings: list[Finding], lines_max: int) -> None:
    if findings:
        print(f"\n== {title}")
    for finding in findings:
        print(f"-- {finding.stage}: {finding.name}\n{excerpt(finding.output, lines_max)}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, required=True, help="the time of the run so far")
    parser.add_argument("--times", type=Path, required=True, help="the file that keeps the times of all runs")
    parser.add_argument("--commit", default="")
    parser.add_argument("--no-rerun", action="store_true")
    options = parser.parse_args()
    start = time.monotonic() - options.seconds
    rows = map(str.split, read_lines("stages"))
    stages = [Stage(name, *map(int, numbers)) for name, *numbers in rows]
    batches = Batch.load_all()

    flaky, failed = judge(batches, not options.no_rerun)
    for stage in (stage for stage in stages if stage.status != 0):
        log = Path(results_directory(), f"{stage.name}.log").read_text(errors="replace")
        failed.append(Finding(stage.name, f"it has ended with the exit code {stage.status}", log))

    record_passes(stages, flaky + failed)

    earlier = keep_times(options.times, options.commit, stages, failed)
    print_times(stages, batches, failed, earlier, time.monotonic() - start)
    if reused := read_lines("reused"):
        print(f"\n== Reused: these have passed with the same inputs, and are not counted\n{' '.join(reused)}\n")
    print_findings("Flaky: these have passed only on their rerun. Repair them before the next feature", flaky, 30)
    print_findings("Failures", failed, min(120, max(15, LINES_OF_ALL_FAILURES // max(1, len(failed)))))
    for word, findings in (("flaky", flaky), ("FAILED", failed)):
        for finding in findings:
            print(f"{word} {finding.stage}: {finding.name[:140]}")
    passed = sum(outcome.failure is None for batch in batches for outcome in batch.outcomes) + len(flaky)
    print(f"{passed} passed, {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
