"""The table of outcomes: what a handler does, crossed with what the cluster answers."""

import functools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from driver import RUST_TASKS, Driver, body_for
from nodes import Cluster, at_once, fields, poll
from stage import Stage, for_each_client

_HOUR_MS = 3_600_000
# No renewal of this lease comes in time. So only a push can tell the worker of a removal.
_LONG_LEASE_MS = 600_000
# Each row polls in a thread. Too many of them would delay the proxies, which share this process.
_ROWS_AT_ONCE = 6


@dataclass(frozen=True)
class Outcome:
    state: str
    """done, gone or dead; or when the job runs again: soon, in an hour, or after the backoff."""
    failures: int = 0
    reason: str = ""
    """A part of it."""
    trace: str = "error"
    """What `on_outcome` hears, from which a span gets its status: ok, postponed or error."""

    @property
    def caller(self) -> str:
        """The scenario removes a job that would run again."""
        return {"done": "result", "dead": "failed"}.get(self.state, "gone")


DONE = Outcome("done", trace="ok")
PLANNED = "a planned failure"

# README.md describes the steps of a handler. The functions of `Job` describe the circumstances.
TABLE: list[tuple[str, str, Outcome]] = [
    ("return", "plain", DONE),
    ("write", "plain", DONE),
    ("write", "last_attempt", DONE),
    ("lock+write", "plain", DONE),
    ("write+raise", "plain", Outcome("after the backoff", 1, PLANNED)),
    ("write+raise", "last_attempt", Outcome("dead", 1, PLANNED)),
    ("write+retry", "plain", Outcome("in an hour", 1)),
    ("write+retry", "last_attempt", Outcome("dead", 1)),
    ("write+postpone", "plain", Outcome("in an hour", trace="postponed")),
    ("write+postpone", "last_attempt", Outcome("in an hour", trace="postponed")),
    ("write+reject", "plain", Outcome("dead", 1, PLANNED)),
    ("write+reject", "dead_letter", Outcome("dead", 1, "earlier")),
    ("write+hang", "time_limit", Outcome("after the backoff", 1, "time limit")),
    ("write+hang", "removed", Outcome("gone")),
    ("write+hang", "purged", Outcome("gone")),
    ("hang", "returned", Outcome("soon")),
    ("write+hang", "returned", Outcome("soon")),
    ("lock+write", "removed_behind_lock", Outcome("gone")),
    ("write+gate", "removed", Outcome("gone")),
    ("gate+raise", "removed", Outcome("gone")),
    ("gate+reject", "removed", Outcome("gone")),
    ("write+watch", "changed_key", Outcome("soon")),
    ("lock+write+gate", "broken_lock", Outcome("soon")),
    ("write+fence", "plain", Outcome("after the backoff", 1, "stale token")),
    ("write+fence", "last_attempt", Outcome("dead", 1, "stale token")),
    ("write+forward", "plain", DONE),
    ("write+forward", "full_topic", Outcome("soon", 0, "the topic holds")),
    ("write", "full_memory", Outcome("soon", 0, "OOM")),
    ("write+headers", "no_caller", Outcome("dead", 1, "32 headers")),
    ("write+share", "plain", DONE),
    ("write+share", "full_tenant", Outcome("soon", 0, "the tenant 'acme'")),
]
# The plain worker of Rust stores no results.
TABLE_OF_RESULTS: list[tuple[str, str, Outcome]] = [
    ("write+headers", "plain", Outcome("dead", 1, "32 headers")),
    ("write+large", "plain", Outcome("dead", 1, "too large")),
    ("write+function", "plain", Outcome("dead", 1, "result")),
]
# A task has no worker for dead letters, and it stores a result even if no caller waits.
ONLY_FOR_PLAIN_TOPICS = ("dead_letter", "no_caller")


class StalledError(AssertionError):
    """The worker has started or renewed a job seconds too late, as on a busy machine."""


class Job:
    """One row of the table, in a topic of its own. Each circumstance is a method."""

    def __init__(self, cluster: Cluster, driver: Driver, topic: str, steps: str) -> None:
        self._call, self._driver, self._steps = cluster.call, driver, steps
        self.topic = self._source = topic
        self._id = 0
        self._has_caller = True
        self._lease_ms = _LONG_LEASE_MS
        self._limit_ms = 0
        self._is_removed = False
        # There is one delivery, so the job stays as that has left it.
        self._call("QSET", topic, "RATE", 1, _HOUR_MS, "BACKOFF", 2 * _HOUR_MS)

    def plain(self) -> None:
        if self._has_caller:
            self._driver.send("ask", self.topic, self._steps)
            self._driver.wait_for("submitted", self.topic)
            (self._id,) = self._driver.numbers("submitted", self.topic)
        else:
            self._id = self._call("PUB", self.topic, body_for(self._driver.client, self._steps), "ID", 1)
        self._begin()

    def no_caller(self) -> None:
        self._has_caller = False
        self.plain()

    def last_attempt(self) -> None:
        self._call("QSET", self.topic, "MAXDELIVER", 1)
        self.plain()

    def time_limit(self) -> None:
        self._limit_ms = 200
        self.plain()

    def dead_letter(self) -> None:
        self._has_caller, self._source = False, f"{self.topic}.dlq"
        first_id = self._call("PUB", self.topic, self._steps, "ID", 1)
        self._call("FETCH", self.topic, "DETACHED", "LEASE", _HOUR_MS)
        self._call("NACK", self.topic, f"{first_id}@1", "DEAD", "REASON", "earlier")
        self._call("QSET", self._source, "RATE", 1, _HOUR_MS, "BACKOFF", 2 * _HOUR_MS)
        self._id = fields(self._call("QGET", self.topic, first_id))["id"]
        origin = self._begin()
        assert origin == [self.topic, "default", "earlier"], f"{self.topic}: the handler sees {origin}"

    def removed(self) -> None:
        self._is_removed = True
        self._meanwhile(lambda: self._call("QREMOVE", self.topic, self._id))

    def removed_behind_lock(self) -> None:
        self._call("LOCK", f"{self.topic}:lock", "OWNER", "other", "TTL", _HOUR_MS)
        self.removed()

    def returned(self) -> None:
        """As after the restart of a node. A late ACK would count, because RATE delays the job."""
        self._lease_ms = 3000
        self._meanwhile(lambda: self._call("NACK", self.topic, f"{self._id}@1", "KEEP", "DELAY", 0))

    def purged(self) -> None:
        self._is_removed = True
        self._meanwhile(lambda: self._call("PURGE", self.topic))

    def broken_lock(self) -> None:
        def force() -> None:
            self._driver.wait_for("locked", self.topic)
            self._call("LOCKFORCE", f"{self.topic}:lock")

        self._meanwhile(force)

    def changed_key(self) -> None:
        self._call("SET", f"{self.topic}:watched", 1)
        self.plain()

    def full_topic(self) -> None:
        self._call("QSET", f"{self.topic}:next", "MAXLEN", 1)
        self._call("PUB", f"{self.topic}:next", 1, "ID", 1)
        self.full_memory()

    def full_tenant(self) -> None:
        """The worker does not wait for room, or this would take the whole lease."""
        self._call("QSET", f"{self.topic}:next", "TENANT", "*", "MAXLEN", 1)
        self._call("PUB", f"{self.topic}:next", 1, "ID", 1, "TENANT", "acme")
        self.plain()

    def full_memory(self) -> None:
        """The proxy refuses the commit. A worker repeats it for a lease."""
        self._lease_ms = 3000
        self.plain()

    def _meanwhile(self, change: Callable[[], object]) -> None:
        self.plain()
        change()
        self._call("SET", f"{self.topic}:gate", 1)

    def _begin(self) -> list[str]:
        self._driver.send("obey", self._source, self._lease_ms, self._limit_ms)
        has_begun = functools.partial(self._driver.has_soon, "obeys", self._source)
        poll(f"the handler of {self.topic}", lambda: has_begun() or self._is_back())
        if not has_begun():
            raise StalledError(f"{self.topic}: the worker has returned the job without starting it")
        return self._driver.events("obeys", self._source)[0]

    def _is_back(self) -> bool:
        job = fields(self._call("QGET", self._source, self._id) or [])
        return job.get("state") == "ready" and fields(job["groups"][0])["attempt"] > 0 and not job["failures"]

    def check(self, expected: Outcome) -> None:
        has_traces = self._driver.client != "rust"
        self._driver.wait_for("outcome", self._source)
        poll(f"the answer for {self.topic}", self._is_answered)
        job = fields(self._call("QGET", self._source, self._id) or [])
        is_written = self._call("GET", f"{self._source}:done") is not None
        state = _state(job) if job else "gone" if self._is_removed and not is_written else "done"
        reason = job.get("reason") or ""
        if "the lease has ended without an answer" in reason:
            raise StalledError(f"{self.topic}: {reason}")
        found = Outcome(
            state,
            job.get("failures", 0),
            expected.reason if expected.reason in reason else reason,
            self._driver.events("outcome", self._source)[0][0] if has_traces else expected.trace,
        )
        assert found == expected, f"{self.topic}: {found}, not {expected}"
        assert is_written == (state == "done" and "write" in self._steps), f"{self.topic}: wrong commit"
        if self._has_caller:
            self._check_caller(expected, reason)

    def _is_answered(self) -> bool:
        return not fields(fields(self._call("QINFO", self._source))["groups"][0])["unacknowledged"]

    def _check_caller(self, expected: Outcome, reason: str) -> None:
        if expected.state not in ("done", "dead", "gone"):
            assert not self._driver.events("answer", self.topic), f"{self.topic}: the caller has not waited"
            self._call("QREMOVE", self.topic, self._id)
        self._driver.wait_for("answer", self.topic)
        kind, *text = self._driver.events("answer", self.topic)[0]
        # Without a result, a job that is done is gone.
        wanted = "gone" if self._driver.client == "rust" and expected.state == "done" else expected.caller
        assert kind == wanted, f"{self.topic}: the caller has got {kind} {text}"
        if kind == "failed":
            assert " ".join(reason.split()) in " ".join(text), f"{self.topic}: the caller has got {text}"


def _state(job: dict[str, Any]) -> str:
    hours = round((fields(job["groups"][0]).get("due_in") or 0) / _HOUR_MS)
    return "dead" if job["state"] == "dead" else ("soon", "in an hour", "after the backoff")[hours]


@for_each_client
def outcomes(stage: Stage, client: str) -> str:
    stage = stage.with_own_node()
    driver = stage.connect(client, [stage.refusing_proxy("full_memory:done", "OOM", "the memory is full")])

    def play_row(row: tuple[str, str, Outcome], repeats: int = 0) -> str | None:
        steps, circumstance, expected = row
        topic = stage.name(client, f"{repeats or ''}{steps}/{circumstance}")
        job = Job(stage.cluster, driver, topic, steps)
        try:
            getattr(job, circumstance)()
            job.check(expected)
        except StalledError as error:
            # That was the only delivery of the topic, so the row needs a new one.
            return play_row(row, repeats + 1) if repeats < 3 else str(error)
        except AssertionError as error:
            return str(error)
        return None

    rows = TABLE + TABLE_OF_RESULTS * (client != "rust")
    if client == RUST_TASKS:
        rows = [row for row in rows if row[1] not in ONLY_FOR_PLAIN_TOPICS]
    # Encoding a large value blocks a driver with one thread, which would stall the other rows.
    small = [row for row in rows if "large" not in row[0]]
    shares = [small[first::_ROWS_AT_ONCE] for first in range(_ROWS_AT_ONCE)]
    errors = at_once(lambda share: list(map(play_row, share)), shares)
    errors.append([play_row(row) for row in rows if row not in small])
    wrong = [error for share in errors for error in share if error]
    assert not wrong, "\n".join(wrong)
    driver.stop("obey")
    return f"{len(rows)} outcomes"
