"""Runs tests or a command for a stage, and keeps the outcomes for the report. A failure there is none of this script."""

import argparse
import os

from outcomes import Outcome, save
from runners import RUNNERS

RERUNS_MAX = 10
"""So many failures are no accident."""


def rerun(runner: str, outcomes: list[Outcome]) -> None:
    """Marks the failed tests that pass alone."""
    failed = [outcome for outcome in outcomes if outcome.failure is not None]
    for outcome in failed if len(failed) <= RERUNS_MAX else []:
        if outcome.alone and "safety" not in outcome.name.lower():
            again = RUNNERS[runner](outcome.alone)
            outcome.is_flaky = all(it.failure is None for it in again) and any(it.name == outcome.name for it in again)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rerun", action="store_true", help="a failed test runs once more")
    parser.add_argument("runner", choices=RUNNERS)
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    outcomes = RUNNERS[options.runner](options.arguments)
    if options.rerun and "GATE_NO_RERUN" not in os.environ:
        rerun(options.runner, outcomes)
    save(os.environ["GATE_STAGE"], outcomes)


if __name__ == "__main__":
    main()
