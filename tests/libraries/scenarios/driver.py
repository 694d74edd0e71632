"""The runner's end of the line protocol of a driver. README.md describes the lines."""

import json
import signal
import subprocess
import threading
from collections import defaultdict
from pathlib import Path

from nodes import PATIENCE, clean_environment, poll

# A data race ends the driver of Go at once.
_RACE_DETECTOR = {"GORACE": "halt_on_error=1 atexit_sleep_ms=0"}

RUST_TASKS = "rust-tasks"
"""The only client that uses tasks. The others use plain topics."""


def body_for(client: str, text: str) -> str:
    """Returns the body from which a handler of this client reads the text."""
    return json.dumps(text) if client == RUST_TASKS else text


class Driver:
    def __init__(self, client: str, command: list[str], settings: dict[str, str], log: Path) -> None:
        self.client = client
        self.may_fail = False
        self.log = log
        self._events: defaultdict[tuple[str, str], list[list[str]]] = defaultdict(list)
        self._arrived: dict[tuple[str, str], threading.Event] = {}
        self._failures: list[list[str]] = []
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                env=clean_environment() | _RACE_DETECTOR | settings,
            )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def send(self, *words: object) -> None:
        # One write, so that the lines of threads do not mix.
        print(" ".join(map(str, words)) + "\n", end="", file=self._process.stdin, flush=True)

    def events(self, kind: str, name: str) -> list[list[str]]:
        """Returns the further words of each event so far."""
        if self._failures and not self.may_fail:
            raise AssertionError(f"{self.client} has failed: {' '.join(self._failures[0])}")
        if self._process.poll():
            raise AssertionError(f"the driver of {self.client} has ended with {self._process.returncode}")
        return list(self._events[kind, name])

    def numbers(self, kind: str, name: str) -> list[int]:
        return [int(words[0]) for words in self.events(kind, name)]

    def has_soon(self, kind: str, name: str, count: int = 1) -> bool:
        """Waits for up to a second. If hundreds of threads polled, the proxies would stall."""
        arrived = self._arrived.setdefault((kind, name), threading.Event())
        if len(self.events(kind, name)) < count:
            arrived.wait(1)
            arrived.clear()
        return len(self.events(kind, name)) >= count

    def wait_for(self, kind: str, name: str, count: int = 1) -> None:
        poll(f"{count} times '{kind} {name}'", lambda: self.has_soon(kind, name, count))

    def stop(self, *activities: str) -> None:
        for activity in activities:
            self.send("stop", activity)
            self.wait_for("stopped", activity)

    def finish(self) -> None:
        assert self._process.stdin
        self._process.stdin.close()
        code = self._process.wait(PATIENCE)
        assert code == 0, f"the driver of {self.client} has ended with {code}"

    def signal(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def exit_code(self) -> int | None:
        return self._process.poll()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def _read(self) -> None:
        for line in self._process.stdout or ():
            kind, name, *words = line.split()
            if kind == "failed":
                self._failures.append([name, *words])
            self._events[kind, name].append(words)
            if arrived := self._arrived.get((kind, name)):
                arrived.set()
