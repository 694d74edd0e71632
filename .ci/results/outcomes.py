"""The outcomes of tests and checks, as the stages leave them for the report."""

import json
import os
import uuid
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


@dataclass
class Batch:
    """The outcomes of one call of a runner, and what a rerun needs."""

    stage: str
    runner: str
    outcomes: list[Outcome]
    may_rerun: bool
    directory: str
    environment: dict[str, str]

    def save(self) -> None:
        path = results_directory() / f"{self.stage}.{uuid.uuid4().hex}.json"
        # The environment can contain secrets.
        path.touch(mode=0o600)
        path.write_text(json.dumps(asdict(self)))

    @classmethod
    def load_all(cls, stage: str = "*") -> list["Batch"]:
        batches = []
        for path in sorted(results_directory().glob(f"{stage}.*.json")):
            fields = json.loads(path.read_text())
            batches.append(cls(**fields | {"outcomes": [Outcome(**outcome) for outcome in fields["outcomes"]]}))
            path.unlink()
        return batches


def results_directory() -> Path:
    return Path(os.environ["GATE_RESULTS"])


def excerpt(output: str, lines_max: int) -> str:
    """The assertion stands at the beginning of the output of a test, and at the end of that of a command."""
    lines = [line[:300] for line in output.strip().splitlines()]
    if len(lines) > lines_max:
        lines[lines_max // 3 : -(2 * lines_max // 3)] = ["…"]
    return "".join(f"    {line}\n" for line in lines)
