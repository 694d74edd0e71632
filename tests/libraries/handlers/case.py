"""The job of one program: the part of the outside world in it, and what was seen of it."""

import itertools
import re
from collections import Counter
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from model import TIME_LIMIT
from nodes import Cluster, fields
from program import Children, Program, Wait, walk
from worker_process import Event

_TOPIC = re.compile(r"\{case-\d+\}")
_LOCK_BUSY_MS = 150
_numbers = itertools.count(1)


class Fault(NamedTuple):
    kind: str
    """The same text for all faults that one check finds."""
    details: str = ""


@dataclass(frozen=True)
class JobState:
    state: str
    """That of QGET, `waits` for something that never comes, `done`, or `gone` without a result."""
    reason: str = ""
    failures: int = 0
    awaited: tuple[str, ...] = ()
    stored_steps: tuple[str, ...] = ()
    """Without those whose failure is stored."""


def topic_of(event: Event) -> str:
    named = _TOPIC.search(event.text)
    return event.topic or (named[0] if named else "")


@dataclass(eq=False)
class Case:
    handler: str
    program: Program
    topic: str = field(default_factory=lambda: f"{{case-{next(_numbers)}}}")
    events: list[Event] = field(default_factory=list)
    children: Counter[str] = field(default_factory=Counter)
    settled: JobState | None = None
    """The state in which the job has come to rest, or hangs."""
    final: JobState = JobState("unknown")
    """The state after the end of the worker."""
    commits: Counter[str] = field(default_factory=Counter)
    fault: Fault | None = None
    """What has kept the case from its end."""
    id: int = 0
    next_id: int = 0
    """Of a plain job that follows on the same topic, and takes the same lock."""

    def named(self, event: str) -> list[Event]:
        return [each for each in self.events if each.event == event]

    def note(self, event: Event) -> None:
        if not (self.next_id and re.search(rf"\bjob[ =]{self.next_id}\b", event.text)):
            self.events.append(event)

    @property
    def open_deliveries(self) -> set[int]:
        attempts = set[int]()
        for event in self.events:
            if event.event == "began":
                attempts.add(event.attempt)
            elif event.event == "outcome":
                attempts.discard(event.attempt)
            elif event.event == "restart":
                attempts.clear()
        return attempts

    @property
    def hangs_until_stop(self) -> bool:
        hanging = {event.attempt for event in self.named("hangs")}
        return not self.program.has_time_limit and bool(hanging & self.open_deliveries)

    def begin(self, cluster: Cluster) -> None:
        cluster.call("QSET", self.topic, "MAXDELIVER", self.program.max_failures, "BACKOFF", 1)
        cluster.call("SET", "text", "no number")
        if self.program.is_lock_busy:
            cluster.call("LOCK", self.topic, "OWNER", "runner", "TTL", _LOCK_BUSY_MS)
        early = [it.name for it in walk(self.program.body) if isinstance(it, Wait) and "early" in it.name]
        if early:
            cluster.call("QPAUSE", self.topic)
        self.id = self._submit(cluster, "program")
        if early:
            for name in early:
                self._signal(cluster, name)
            cluster.call("QRESUME", self.topic)

    def advance(self, cluster: Cluster) -> bool:
        """Returns True when the job has come to rest, and the next job is done."""
        if self.next_id:
            following = self._read(cluster, self.next_id)
            # On a busy machine, any handler can reach the short time limit.
            return following.state == "done" or bool(re.search(TIME_LIMIT, following.reason))
        self._run_children(cluster)
        state = self._read(cluster, self.id)
        for name in state.awaited:
            if name.startswith("late"):
                self._signal(cluster, name)
        if self.hangs_until_stop:
            self.settled = state
            return True
        if state.state in ("done", "gone", "dead", "waits") and not self.open_deliveries:
            self.settled = state
            self.next_id = self._submit(cluster, "next")
        return False

    def give_up(self, cluster: Cluster) -> None:
        state = self._read(cluster, self.next_id or self.id)
        if self.next_id:
            self.fault = Fault("the next job does not end", f"it is {state.state}: {state.reason}")
        elif self.open_deliveries:
            self.fault = Fault("a delivery does not end", f"the job is {state.state}")
        else:
            self.fault = Fault("the job is stuck", f"it is {state.state}, and awaits {list(state.awaited)}")

    def finish(self, cluster: Cluster) -> None:
        self.final = self._read(cluster, self.id)
        self._run_children(cluster)
        counts = fields(cluster.call("HGETALL", self.topic))
        self.commits = Counter({name: int(count) for name, count in counts.items()})
        self.commits.update(cluster.bodies(f"{self.topic}:out"))

    def _run_children(self, cluster: Cluster) -> None:
        if not any(isinstance(it, Children) for it in walk(self.program.body)):
            return
        topic = f"{self.topic}:children"
        for id, attempt, name in (
            cluster.call("FETCH", topic, "COUNT", 100, "LEASE", 86_400_000, "DETACHED") or ()
        ):
            self.children[name] += 1
            if name.startswith("bad"):
                cluster.call("NACK", topic, f"{id}@{attempt}", "DEAD", "REASON", name)
            elif not name.startswith("endless"):
                cluster.call("ACK", topic, f"{id}@{attempt}", "RESULT", _value_of(name))

    def _submit(self, cluster: Cluster, body: str) -> int:
        header = ("HEADER", "quorate-result", 3_600_000) if self.program.wants_result else ()
        return int(cluster.call("PUB", self.topic, body, "ID", body, *header))

    def _signal(self, cluster: Cluster, name: str) -> None:
        cluster.call("QSIGNAL", self.topic, self.id, name, _value_of(name))

    def _read(self, cluster: Cluster, id: int) -> JobState:
        result, reply = cluster.call("QGET", self.topic, id, "WAIT", 1, "RESULT", f"{self.topic}:result:{id}")
        if reply is None:
            return JobState("done" if result == 'json:"done"' or not self.program.wants_result else "gone")
        job, entries = fields(reply), list[dict[str, Any]]()
        if "steps" in job and job["state"] in ("delayed", "dead"):
            entries = [fields(entry) for entry in cluster.call("QSTEPS", self.topic, id) or ()]
        awaited = [it for it in entries if it["awaited"] and it["state"] == "open"]
        is_endless = job["state"] == "delayed" and awaited and all(map(_never_comes, awaited))
        return JobState(
            "waits" if is_endless else job["state"],
            job["reason"] or "",
            job["failures"],
            tuple(it["name"] for it in awaited),
            tuple(it["name"] for it in entries if it["kind"] == "step" and it["value"].startswith("json:")),
        )


def _value_of(name: str) -> str:
    return f'json:"{name.partition(".")[0]}"'


def _never_comes(entry: dict[str, Any]) -> bool:
    return bool(entry["name"].startswith(("never", "endless"))) and entry["due_in"] is None
