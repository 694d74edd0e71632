"""The job of one program: the part of the outside world in it, and what was seen of it."""

import functools
import itertools
import re
from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from model import TIME_LIMIT
from named_jobs import idempotency_key, salt_beside
from nodes import Cluster, fields
from program import Children, Program, Wait, result_of, uses_inbox, walk
from worker_process import Event

TIME_LIMIT_MS = 200

_TOPIC = re.compile(r"\{case-\d+\}")
_LOCK_BUSY_MS = 150
# A task warns of a lower count.
_EVENTS_MAX = 67_108_864
_DAY_MS = 86_400_000
# Not the default of one hour, so that a lifetime shows from which of them it comes.
_RESULT_TTL_MS = 5 * 3_600_000
_numbers = itertools.count(1)

Verb = Literal["look", "retry", "cancel"]
_VERBS: dict[str, Verb] = {"done": "look", "dead": "retry", "waits": "cancel"}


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


class Plan(NamedTuple):
    """A worker that a process must run."""

    handler: str
    topic: str
    concurrency: int = 1
    time_limit_ms: int = 0
    is_task: bool = False
    in_app: bool = False


class StoredEvent(NamedTuple):
    """An event in the history of the topic."""

    outcome: str
    worker: str | None
    stored_steps: tuple[str, ...]


def topic_of(event: Event) -> str:
    named = _TOPIC.search(event.text)
    return event.topic or (named[0] if named else "")


@dataclass(eq=False)
class Case:
    handler: str
    program: Program
    topic: str = field(default_factory=lambda: f"{{case-{next(_numbers)}}}")
    events: list[Event] = field(default_factory=list)
    children: dict[int, str] = field(default_factory=dict)
    """The names of the children, by their first ids."""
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
    key: str = ""
    """The idempotency key that each delivery must report."""
    history: list[StoredEvent] = field(default_factory=list)
    """The newest event comes first."""
    open_children: int = 0
    sequel: Sequel | None = None

    def plans(self) -> list[Plan]:
        time_limit_ms = TIME_LIMIT_MS * self.program.has_time_limit
        return [
            Plan(
                self.handler,
                self.topic,
                self.program.concurrency,
                time_limit_ms,
                self.program.is_task,
                self.program.in_app,
            )
        ]

    def named(self, event: str) -> list[Event]:
        return [each for each in self.events if each.event == event]

    def note(self, event: Event) -> None:
        if not (self.next_id and re.search(rf"\bjob[ =]{self.next_id}\b", event.text)):
            self.events.append(event)

    @property
    def has_children(self) -> bool:
        return any(isinstance(it, Children) for it in walk(self.program.body))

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

    def begin(self, cluster: Cluster, clock: str) -> None:
        settings = "MAXDELIVER", self.program.max_failures, "BACKOFF", 1, "HISTORY", _EVENTS_MAX, _DAY_MS
        cluster.call("QSET", self.topic, *settings)
        cluster.call("SET", "text", "no number")
        if self.program.is_lock_busy:
            cluster.call("LOCK", self.topic, "OWNER", "runner", "TTL", _LOCK_BUSY_MS)
        early = [it.name for it in walk(self.program.body) if isinstance(it, Wait) and "early" in it.name]
        if early:
            cluster.call("QPAUSE", self.topic)
        self.id = self._submit(cluster, "program", "NAME", "program")
        self.key = idempotency_key(_salt(cluster), self.topic, self.id, "began")
        # After its end, only the history knows the name of the job.
        cluster.call("QSET", self.topic, "DEDUP", 1)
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
            self.next_id = self._submit(cluster, "next", "ID", "next")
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
        _, events = cluster.call("QHISTORY", self.topic, "JOB", self.id, "COUNT", 1000)
        self.history = [
            StoredEvent(it["outcome"], it["worker"], _stored_steps(list(map(fields, it.get("entries", ())))))
            for it in map(fields, events)
        ]
        if self.children:
            info = fields(cluster.call("QINFO", f"{self.topic}:children") or [])
            self.open_children = info.get("messages", 0)

    def plan_sequel(self) -> Sequel | None:
        if self.next_id and not self.fault and self.final.state in _VERBS:
            self.sequel = Sequel(
                self.handler, self.program, self.topic, before=self, id=self.id, key=self.key
            )
        return self.sequel

    def _is_bad(self, child: str) -> bool:
        return child.startswith("bad")

    def _run_children(self, cluster: Cluster) -> None:
        if not self.has_children:
            return
        topic = f"{self.topic}:children"
        rows = cluster.call("FETCH", topic, "COUNT", 100, "LEASE", _DAY_MS, "DETACHED", "FULL")
        for child in map(fields, rows or ()):
            name, delivery = child["body"].strip('"'), f"{child['id']}@{child['attempt']}"
            self.children[child["first_id"]] = name
            if self._is_bad(name):
                cluster.call("NACK", topic, delivery, "DEAD", "REASON", name)
            elif not name.startswith("endless"):
                cluster.call("ACK", topic, delivery, "RESULT", f'json:"{result_of(name)}"')

    def _submit(self, cluster: Cluster, body: str, *options: str) -> int:
        if self.program.is_task:  # Its job has a result also without the header.
            return int(cluster.call("PUB", self.topic, f'"{body}"', *options))
        header = ("HEADER", "quorate-result", _RESULT_TTL_MS) if self.program.wants_result else ()
        return int(cluster.call("PUB", self.topic, body, *options, *header))

    def _signal(self, cluster: Cluster, name: str) -> None:
        cluster.call("QSIGNAL", self.topic, self.id, name, _value_of(name), *["INBOX"] * uses_inbox(name))

    def _read(self, cluster: Cluster, id: int) -> JobState:
        result, reply = cluster.call("QGET", self.topic, id, "WAIT", 1, "RESULT", f"{self.topic}:result:{id}")
        if reply is None:
            return JobState("done" if result == 'json:"done"' or not self.program.wants_result else "gone")
        job, entries = fields(reply), list[dict[str, Any]]()
        if "steps" in job and job["state"] in ("delayed", "dead"):
            entries = [fields(entry) for entry in cluster.call("QSTEPS", self.topic, id) or ()]
        entries = [it | {"name": it.get("label", it["name"])} for it in entries]
        awaited = [it for it in entries if it["awaited"] and it["state"] == "open"]
        is_endless = job["state"] == "delayed" and awaited and all(map(_never_comes, awaited))
        return JobState(
            "waits" if is_endless else job["state"],
            job["reason"] or "",
            job["failures"],
            tuple(it["name"] for it in awaited),
            _stored_steps(entries),
        )


@dataclass(eq=False, kw_only=True)
class Sequel(Case):
    """What follows in a new process: the library finds the job by its name, and acts on it.

    It retries a dead job, whose bad children are repaired now, and cancels one that waits.
    """

    before: Case

    @property
    def verb(self) -> Verb:
        return _VERBS[self.before.final.state]

    def note(self, event: Event) -> None:
        if not re.search(rf"\bjob[ =]{self.before.next_id}\b", event.text):
            super().note(event)

    def begin(self, cluster: Cluster, clock: str) -> None:
        """The clock's jobs run in their order, so this one is over at the next tick."""
        self.children = dict(self.before.children)
        cluster.call("PUB", clock, f"{self.verb} {self.topic}")

    def advance(self, cluster: Cluster) -> bool:
        return self.verb != "retry" or super().advance(cluster)

    def _is_bad(self, child: str) -> bool:
        return False


@functools.cache
def _salt(cluster: Cluster) -> int:
    return salt_beside(cluster, "{any}")


def _stored_steps(entries: list[dict[str, Any]]) -> tuple[str, ...]:
    return tuple(it["name"] for it in entries if it["kind"] == "step" and it["value"].startswith("json:"))


def _value_of(name: str) -> str:
    return f'json:"{name.partition(".")[0]}"'


def _never_comes(entry: dict[str, Any]) -> bool:
    return bool(entry["name"].startswith(("never", "endless"))) and entry["due_in"] is None
