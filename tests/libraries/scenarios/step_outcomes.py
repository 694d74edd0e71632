"""The table of outcomes for durable steps: the calls of a handler give the end of its job."""

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from driver import RUST_TASKS, Driver
from named_jobs import stored_result
from nodes import Cluster, at_once, fields, poll
from outcomes import PLANNED
from stage import Stage, for_each_client

Script = list[list[Any]]


@dataclass(frozen=True)
class Row:
    """README.md describes the calls of a script. Each job may fail twice."""

    script: Script
    end: list[Any] | str
    """The values of the calls; or else a part of the dead letter's reason."""
    ran: str = ""
    """The steps whose functions have run."""
    commits: int = 0
    circumstance: str = "plain"


NAP = ["sleep", "nap", 200]
REFUND = ["step", "refund", "write"]
# More calls than a worker refuses before it gives a handler up.
LETTERS = "abcdefghijkl"
TABLE = {
    "replay": Row([["step", "a", "write"], NAP, ["step", "b", "write"]], ["a", "b"], "a b", 2),
    "own_transaction": Row([["do", "", "write"], ["step", "a", "write"], NAP], ["a"], "a", 2),
    "locks": Row([["step", "a", "lock+write"], ["step", "b", "lock+write"], NAP], ["a", "b"], "a b", 2),
    "error": Row([["step", "a", "write"], ["step", "b", "write+raise"]], PLANNED, "a b b", 1),
    "caught_error": Row([["step?", "a", "write+raise"], REFUND, NAP], ["failed", "refund"], "a a refund", 1),
    "rejection": Row([["step", "a", "write+reject"], REFUND], PLANNED, "a"),
    "caught_rejection": Row([["step?", "a", "reject"], REFUND, NAP], ["failed", "refund"], "a refund", 1),
    "caught_suspension": Row([["sleep?", "nap", 200], ["do", "", "write"]], [], commits=1),
    "stale_fence": Row([["step", "a", "write+fence"]], "stale token", "a a"),
    "refused_command": Row([["step", "a", "forward+write"]], "not an integer", "a a", 0, "text_in_key"),
    "full_topic": Row([["step", "a", "write+forward"]], ["a"], "a", 1, "full_topic"),
    "signal": Row([["wait", "go", 0], ["step", "a", "write"]], [7, "a"], "a", 1, "signal"),
    "skipped_sleep": Row([["sleep", "go", 3_600_000]], [], circumstance="signal"),
    "timeout": Row([["wait", "go", 50], REFUND], "has not come in time"),
    "caught_timeout": Row([["wait?", "go", 50], REFUND, NAP], ["timeout", "refund"], "refund", 1),
    "children": Row(
        [
            ["spawn", "good", [["step", "a", "return"], NAP]],
            ["spawn", "bad", [["step", "b", "reject"]]],
            ["join", "", 0],
            ["result", "good", 0],
            ["result?", "bad", 0],
            NAP,
        ],
        [["a"], "failed"],
        circumstance="other_language",
    ),
    "dead_child": Row(
        [["spawn", "c", [["do", "", "reject"]]], ["result", "c", 0]], PLANNED, "", 0, "other_language"
    ),
    "large_child": Row(
        [["spawn", "c", [["step", "a", "medium"], ["step", "b", "medium"]]], ["result", "c", 0]],
        "that of a child may have only 1 MiB",
        circumstance="other_language",
    ),
    "old_child": Row([["spawn", "c", []], ["result", "c", 0], NAP], [7], circumstance="released_worker"),
    "repeated_name": Row([["step", "a", "write"], ["sleep?", "a", 1]], "used twice", "a", 1),
    "empty_name": Row([["step?", "", "write"]], "1 to 256 bytes"),
    "nested_call": Row([["step?", "a", [NAP]]], "do not nest", "a"),
    "nested_step": Row([["step?", "a", [REFUND]]], "put a timeout inside the function of its step", "a"),
    "nested_read": Row(
        [["spawn", "c", [["step", "b", "return"]]], ["join", "", 0], ["step", "a", [["result", "c", 0]]]],
        [[["b"]]],
        "a",
        circumstance="other_language",
    ),
    "rejection_after_misuse": Row([["step?", "", "write"], ["do", "", "reject"]], "1 to 256 bytes"),
    "misuse_after_error": Row([["step?", "a", "raise"], ["step", "", "write"]], "1 to 256 bytes", "a a"),
    "calls_after_suspension": Row(
        [["sleep?", "nap", 200], *(["step?", name, "write"] for name in LETTERS)],
        list(LETTERS),
        " ".join(LETTERS),
        len(LETTERS),
    ),
    "lock_outside": Row([["do", "", "lock"], NAP], "holds a lock"),
    "large_value": Row([["step?", "a", "write+large"]], "8 MiB", "a"),
    "wrong_value": Row([["step?", "a", "write+function"]], "the value of the step", "a"),
    "long_sleep": Row([["sleep?", "nap", 401 * 86_400_000]], "34560000000"),
}
# The compiler of Rust refuses a durable call inside a step.
TABLE_OF_RUST = {name: row for name, row in TABLE.items() if not name.startswith("nested_")}
# Its error names this limit in bytes.
TABLE_OF_RUST["large_value"] = replace(TABLE["large_value"], end="a value may have 8388608")


class Flow:
    """One row of the table, in a topic of its own. Each circumstance is a method."""

    def __init__(self, cluster: Cluster, drivers: tuple[Driver, Driver], topic: str, row: Row) -> None:
        self._call, (self._driver, self._other), self._row = cluster.call, drivers, row
        self._cluster, self._topic, self._children = cluster, topic, f"{topic}:child"
        self._call("QSET", topic, "MAXDELIVER", 2, "BACKOFF", 1)
        self._id = self._call(
            "PUB", topic, json.dumps(row.script), "ID", 1, "HEADER", "quorate-result", 600_000
        )

    def plain(self) -> None:
        self._driver.send("flow", self._topic)

    def text_in_key(self) -> None:
        self._call("SET", f"{self._topic}:done", "text")
        self.plain()
        self._until_ended()
        following = fields(self._call("QINFO", f"{self._topic}:next") or [])
        assert not following.get("messages"), f"{self._topic}: the step was not strict"
        self._call("DEL", f"{self._topic}:done")

    def full_topic(self) -> None:
        self._call("QSET", f"{self._topic}:next", "MAXLEN", 1)
        self._call("PUB", f"{self._topic}:next", 1, "ID", 1)
        self.plain()
        self._driver.wait_for("ran", self._topic)
        self._call("PURGE", f"{self._topic}:next")

    def signal(self) -> None:
        self.plain()
        self._until(lambda job: job["waits_for"] in ("signal", "sleep"))
        self._call("QSIGNAL", self._topic, self._id, "go", "json:7")

    def other_language(self) -> None:
        self._other.send("flow", self._children)
        self.plain()

    def released_worker(self) -> None:
        """Stored data: workers up to 0.3.0 put the result of a child only into a key."""
        self.plain()
        ((id, attempt, _),) = poll("the child", lambda: self._call("FETCH", self._children, "DETACHED"))
        self._call("SET", f"{self._children}:result:{id}", "json:7")
        self._call("ACK", self._children, f"{id}@{attempt}")

    def _until(self, holds: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
        def probe() -> list[dict[str, Any]] | None:
            job = fields(self._call("QGET", self._topic, self._id) or [])
            return [job] if not job or holds(job) else None

        return poll(f"a state of {self._topic}", probe)[0]

    def _until_ended(self) -> dict[str, Any]:
        return self._until(lambda job: job["state"] == "dead")

    def check(self) -> None:
        row, job = self._row, self._until_ended()
        if job:
            end = row.end if isinstance(row.end, str) and row.end in job["reason"] else job["reason"]
        else:
            end = json.loads(stored_result(self._cluster, self._topic, self._id).removeprefix("json:"))
        commits = int(self._call("GET", f"{self._topic}:done") or 0)
        assert (end, commits) == (row.end, row.commits), f"{self._topic}: {end!r} with {commits} commits"
        self._driver.wait_for("ran", self._topic, len(row.ran.split()))
        ran = " ".join(words[0] for words in self._driver.events("ran", self._topic))
        assert ran == row.ran, f"{self._topic}: these steps have run: {ran}"


@for_each_client
def step_outcomes(stage: Stage, client: str) -> str:
    clients = list(stage.clients)
    table = TABLE_OF_RUST if client == RUST_TASKS else TABLE
    stage = stage.with_own_node()
    drivers = stage.connect(client), stage.connect(clients[(clients.index(client) + 2) % len(clients)])

    def play_row(name: str) -> str | None:
        flow = Flow(stage.cluster, drivers, stage.name(client, name), table[name])
        try:
            getattr(flow, table[name].circumstance)()
            flow.check()
        except AssertionError as error:
            return str(error)
        return None

    # Encoding a large value blocks a driver with one thread, which would stall the other rows.
    small = [name for name in table if not name.startswith("large_")]
    errors = at_once(play_row, small) + [play_row(name) for name in table if name not in small]
    wrong = [error for error in errors if error]
    assert not wrong, "\n".join(wrong)
    at_once(lambda driver: driver.stop("flow"), drivers)
    return f"{len(table)} outcomes, with children in {drivers[1].client}"
