"""The last pass of each stage, and how long the stage took.

.ci/passed has the committed passes. Each cached checkout has a file of the same form for those of its own runs.
The latest line for a stage counts.
"""

import os
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from . import inputs
from .table import STAGES, Stage, needs_of

HEADER = """\
# The last pass of each stage; `.ci/run owed` writes this file. A stage with "-" has lost its pass.
# A line with "+" gives the longest time of a build or an installation.
# name              inputs            commit    seconds  date
"""
LOST = "-"


class Pass(NamedTuple):
    inputs: str
    commit: str
    seconds: int | None
    date: datetime


def _read(*files: Path) -> dict[str, Pass]:
    passes: list[tuple[str, Pass]] = []
    for file in filter(Path.exists, files):
        for number, line in enumerate(file.read_text().splitlines(), 1):
            # Both sides of a merge conflict are valid passes.
            if not line.strip() or line.startswith(("#", "<<<<<<<", "|||||||", "=======", ">>>>>>>")):
                continue
            try:
                name, hashed, commit, seconds, date = line.split()
                time = datetime.fromisoformat(date).astimezone(UTC)
                passes.append((name, Pass(hashed, commit, None if seconds == LOST else int(seconds), time)))
            except ValueError:
                sys.exit(f"{file}:{number}: this is no pass; delete the line, and its stage is owed again")
    return dict(sorted(passes, key=lambda row: row[1].date))


def _write(file: Path, passes: dict[str, Pass]) -> None:
    lines = [HEADER]
    needs = dict.fromkeys(need for stage in STAGES.values() for need in needs_of(stage))
    for stage in [*STAGES.values(), *needs]:
        if last := passes.get(stage.name):
            seconds = LOST if last.seconds is None else last.seconds
            date = last.date.isoformat(timespec="milliseconds")
            lines.append(f"{stage.name:19} {last.inputs:17} {last.commit:9} {seconds:>7}  {date}\n")
    # A run can be killed at any moment.
    new = file.with_suffix(".new")
    new.write_text("".join(lines))
    new.replace(file)


class Passes:
    def __init__(self, writes_clone: bool) -> None:
        cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "quorate")
        clone = os.environ.get("GATE_CLONE")
        self._committed_file = Path(clone or ".", ".ci/passed")
        self._writes_clone = writes_clone
        # Outside a cached checkout, a file can change during a run, so no pass is kept.
        self._cached_file = Path.cwd().with_name("passed") if clone else None
        self._here = _read(self._cached_file) if self._cached_file else {}
        self._latest = _read(self._committed_file, *cache.glob("passed"), *cache.glob("*/passed"))

    def last(self, stage: Stage) -> Pass | None:
        return self._latest.get(stage.name)

    def seconds(self, stage: Stage) -> int | None:
        return last.seconds if (last := self.last(stage)) else None

    def is_owed(self, stage: Stage) -> bool:
        return (last := self.last(stage)) is None or last.inputs != inputs.hash_of(stage)

    def is_missing(self, need: Stage) -> bool:
        """A build or a tool of another checkout or machine is of no use here."""
        return need.name not in self._here or self._here[need.name].inputs != inputs.hash_of(need)

    def keep(self, stage: Stage, seconds: int) -> None:
        if stage.name not in STAGES:
            # A build that was there takes no time, which says nothing about the next missing one.
            seconds = max(seconds, self.seconds(stage) or 0)
        self._set(stage, inputs.hash_of(stage), inputs.present_commit(), seconds)

    def lose(self, stage: Stage, seconds: int | None = None) -> None:
        """A failure can end a stage early, so it never shortens the recorded time."""
        known = [time for time in (seconds, self.seconds(stage)) if time is not None]
        self._set(stage, LOST, LOST, max(known, default=None))

    def _set(self, stage: Stage, hashed: str, commit: str, seconds: int | None) -> None:
        if self._cached_file:
            self._here[stage.name] = self._latest[stage.name] = Pass(hashed, commit, seconds, datetime.now(UTC))
            self.save()

    def save(self) -> None:
        if self._cached_file:
            _write(self._cached_file, self._here)
        if self._writes_clone:
            _write(self._committed_file, self._latest)
