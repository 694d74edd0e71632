"""A running program, and the events that it has reported."""

import contextlib
import functools
import itertools
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from nodes import PATIENCE, clean_environment, in_thread, poll

from . import ROOT

Event = dict[str, Any]
Launcher = Callable[[list[str]], list[str]]
"""Takes the command of a program, and returns one that starts it."""
_HERE = Path(__file__).parent


@functools.cache
def command_of(language: str) -> list[str]:
    if language in ("blocking", "asyncio"):
        # Without the packages of this machine, the program starts sooner.
        return [sys.executable, "-S", str(_HERE / "program.py"), language]
    if language == "typescript":
        return ["node", str(_HERE / "program.mjs")]
    if language == "rust":
        return [str(Path(os.environ["QUORATE_SERVER"]).absolute().with_name("scenario-driver")), "app"]
    program = str(Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "tasks", "app").resolve())
    subprocess.run(["go", "-C", str(_HERE / "go"), "build", "-buildvcs=false", "-o", program], check=True)
    return [program]


class AppProcess:
    def __init__(self, language: str, url: str, plan: dict[str, Any], launcher: Launcher | None) -> None:
        command = [*command_of(language), json.dumps(plan)]
        self._has_group = launcher is not None
        self.all_events: list[Event] = []
        self.process = subprocess.Popen(
            launcher(command) if launcher else command,
            start_new_session=self._has_group,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=clean_environment() | {"QUORATE_URL": url, "PYTHONPATH": str(ROOT / "client" / "python")},
        )
        self._reader = in_thread(lambda: self.all_events.extend(map(json.loads, self.process.stdout)))

    def kill(self) -> None:
        if self._has_group:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.kill()
        with self.process:
            self._reader.exception()

    def events(self, event: str, **fields: object) -> list[Event]:
        return [it for it in self.all_events if it["event"] == event and fields.items() <= it.items()]

    def wait_for(self, event: str, count: int = 1, **fields: object) -> list[Event]:
        def has_them() -> bool:
            has_ended = self._reader.done()
            if len(self.events(event, **fields)) >= count:
                return True
            assert not has_ended, f"the program has ended after {self.all_events[-3:]}"
            return False

        poll(f"{count} times {event} {fields}", has_them)
        return self.events(event, **fields)

    def most_running(self, **fields: object) -> int:
        chosen = [it for it in self.all_events if fields.items() <= it.items()]
        return max(itertools.accumulate({"began": 1, "ended": -1}.get(it["event"], 0) for it in chosen))

    def send(self, line: str) -> None:
        self.process.stdin.write(f"{line}\n".encode())
        self.process.stdin.flush()

    def health(self) -> tuple[bool, bool]:
        count = len(self.events("health"))
        self.send("health")
        found = self.wait_for("health", count + 1)[-1]
        return found["alive"], found["ready"]

    def until_health(self, *, alive: bool, ready: bool) -> None:
        poll(f"alive={alive} and ready={ready}", lambda: self.health() == (alive, ready))

    def exit_error(self) -> str | None:
        (event,) = self.wait_for("exit")
        assert self.process.wait(PATIENCE) == 0
        return event["error"]
