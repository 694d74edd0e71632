"""Runs tests or a command for a stage, and keeps the outcomes for the report. A failure there is none of this script."""

import argparse
import os

from outcomes import Batch
from runners import RUNNERS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rerun", action="store_true", help="the report may run a failed test once more")
    parser.add_argument("runner", choices=RUNNERS)
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    outcomes = RUNNERS[options.runner](options.arguments)
    may_rerun = options.rerun and "GATE_NO_RERUN" not in os.environ
    Batch(os.environ["GATE_STAGE"], options.runner, outcomes, may_rerun, os.getcwd(), dict(os.environ)).save()


if __name__ == "__main__":
    main()
