"""Lets the tests that a file lists fail in this stage, and fails for each line of the file that is no longer needed.

A line has the name of a test, as the report shows it, then " | ", and then the reason.
"""

import argparse
import os
from pathlib import Path

from outcomes import Batch, Outcome

SEPARATOR = " | "


def judge_line(line: str, outcomes: list[Outcome]) -> Outcome:
    """Removes the failure of the test that the line names."""
    name, _, reason = line.rpartition(SEPARATOR)
    named = [outcome for outcome in outcomes if outcome.name == name]
    failed = [outcome for outcome in named if outcome.failure is not None]
    verdict = Outcome(f"the intended difference {name or line}", 0)
    if not name or not reason.strip():
        verdict.failure = f'Write this line as "TEST{SEPARATOR}REASON".'
    elif not named:
        verdict.failure = "No test with this name has run. Correct or delete the line."
    elif not failed:
        verdict.failure = "This test passes. Delete the line."
    else:
        for outcome in failed:
            outcome.failure = None
    return verdict


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path)
    lines = parser.parse_args().file.read_text().splitlines()
    stage = os.environ["GATE_STAGE"]
    batches = Batch.load_all(stage)
    outcomes = [outcome for batch in batches for outcome in batch.outcomes]
    verdicts = [judge_line(line, outcomes) for line in lines if line.strip() and not line.startswith("#")]
    stale = [verdict for verdict in verdicts if verdict.failure is not None]
    for batch in [*batches, Batch(stage, "command", stale, False, os.getcwd(), {})]:
        batch.save()


if __name__ == "__main__":
    main()
