"""The outcomes of tests and checks, as the stages leave them for the report."""

import json
import os
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path


@dataclass
class Outcome:
    name: str
    seconds: float
    failure: str | None = None
    """The output of a test that has failed."""
    alone: list[str] = field(default_factory=list)
    """The arguments with which its runner runs only this test. Empty if the failure is not that of one test."""
    is_flaky: bool = False
    """It has failed, and then passed on its rerun."""


def save(stage: str, outcomes: list[Outcome]) -> None:
    # The stage can be ended at any moment, and must leave no half file.
    path = results_directory() / f"{stage}.{time.monotonic_ns():020}.new"
    path.write_text(json.dumps([asdict(outcome) for outcome in outcomes]))
    path.rename(path.with_suffix(".json"))


def load(stage: str) -> list[Outcome]:
    paths = sorted(results_directory().glob(f"{stage}.*.json"))
    return [Outcome(**fields) for path in paths for fields in json.loads(path.read_text())]


def results_directory() -> Path:
    return Path(os.environ["GATE_RESULTS"])


def excerpt(output: str, lines_max: int) -> str:
    """The assertion stands at the beginning of the output of a test, and at the end of that of a command."""
    lines = [line[:300] for line in output.strip().splitlines()]
    if len(lines) > lines_max:
        lines[lines_max // 3 : -(2 * lines_max // 3)] = ["…"]
    return "".join(f"    {line}\n" for line in lines)
