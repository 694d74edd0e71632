"""Jobs that one language submits by name, and another one finds, revives and cancels."""

import json
import signal
import uuid
from typing import Any

from driver import RUST_TASKS, Driver
from nodes import Cluster, at_once, fields, poll
from stage import Stage

_KEY_NAMESPACE = uuid.UUID("6f1d3c52-8a47-4b9e-9c15-2e7a0d5b84f3")
_KEY = ["key", "größe", 0]
_PIPELINE = [
    ["step", "charge", [_KEY]],
    ["spawn", "item", [["step", "pack", "write"]]],
    ["result", "item", 0],
    _KEY,
]
_WAITS_FOR_EVER = [["spawn", "item", [["wait", "never", 0]]], ["result", "item", 0]]


def salt_beside(cluster: Cluster, topic: str) -> int:
    """Returns the salt of the topic's shard. The topic has a tag."""
    cluster.call("PUB", f"{topic}:salt", "")
    (delivery,) = poll("a delivery", lambda: cluster.call("FETCH", f"{topic}:salt", "FULL"))
    return int(fields(delivery)["salt"])


def stored_result(cluster: Cluster, topic: str, id: int) -> Any:
    """Returns the result from its key or its event, or None. The topic has a tag."""
    return cluster.call("QGET", topic, id, "MAXBODY", 0, "WAIT", 1, "RESULT", f"{topic}:result:{id}")[0]


def uuid_of(*parts: object) -> str:
    return str(uuid.uuid5(_KEY_NAMESPACE, "".join(f"{len(it.encode())}:{it}" for it in map(str, parts))))


def idempotency_key(salt: int, topic: str, first_id: int, label: str) -> str:
    return uuid_of(salt, topic, "default", first_id, label)


class _Shop:
    def __init__(self, stage: Stage, client: str, support: str) -> None:
        self._cluster = stage.cluster
        self._topic = stage.name(client, "orders")
        self._children = f"{self._topic}:child"
        self._worker = stage.connect(client)
        self._support = stage.connect(support, user_of=client)
        self._id = 0

    def let_a_child_die(self) -> None:
        if self._worker.client != RUST_TASKS:
            self._ask(self._worker, "keep", "kept")
        self._id, is_duplicate = self._order(self._worker, "first", _PIPELINE)
        assert not is_duplicate, self._topic
        self._worker.send("flow", self._topic)
        ((id, attempt, _),) = poll(
            "the child", lambda: self._cluster.call("FETCH", self._children, "DETACHED")
        )
        self._cluster.call("NACK", self._children, f"{id}@{attempt}", "DEAD")
        poll(f"the job of {self._topic} is dead", lambda: self._job(self._id).get("state") == "dead")

    def revive(self) -> None:
        again = self._order(self._support, "first", _PIPELINE)
        assert again == (self._id, True), f"{self._topic}: a repeated order has got {again}"
        self._steer("first", "retry", self._id, "dead", "dead")
        self._worker.send("flow", self._children)
        stored = poll("the result", lambda: stored_result(self._cluster, self._topic, self._id))
        key = idempotency_key(salt_beside(self._cluster, self._topic), self._topic, self._id, _KEY[1])
        assert json.loads(stored.removeprefix("json:")) == [[key], ["pack"], key], f"{self._topic}: {stored}"
        assert self._cluster.call("GET", f"{self._children}:done") == "1", self._children
        # Now only the history knows the job.
        self._cluster.call("DEL", f"{self._topic}:result:{self._id}")
        poll("the end of the name", self._has_forgotten_name)
        self._steer("first", "look", self._id, "done", "done", "dead")

    def cancel(self) -> str:
        id, _ = self._order(self._support, "second", _WAITS_FOR_EVER)
        poll(f"the job of {self._topic} waits", lambda: self._job(id).get("waits_for") == "children")
        self._steer("second", "cancel", id, "delayed")
        self._steer("second", "look", id, "gone", "removed")
        info = fields(self._cluster.call("QINFO", self._children) or [])
        assert not info.get("messages"), f"{self._children} still has a job"
        self._worker.stop("flow")
        return f"2 jobs, found by {self._support.client}"

    def _has_forgotten_name(self) -> bool:
        if RUST_TASKS in (self._worker.client, self._support.client):
            # The task has raised DEDUP to its `keep`.
            self._cluster.call("QFORGET", self._topic, "OLDER", 1)
        return not self._cluster.call("QFIND", self._topic, "first")

    def _job(self, id: int) -> dict[str, Any]:
        return fields(self._cluster.call("QGET", self._topic, id) or [])

    def _ask(self, driver: Driver, command: str, event: str, *words: str) -> list[str]:
        count = len(driver.events(event, self._topic))
        driver.send(command, self._topic, *words)
        driver.wait_for(event, self._topic, count + 1)
        return driver.events(event, self._topic)[count]

    def _order(self, driver: Driver, name: str, script: object) -> tuple[int, bool]:
        body = json.dumps(script, separators=(",", ":"))
        id, duplicate = self._ask(driver, "order", "ordered", name, body)
        return int(id), duplicate == "1"

    def _steer(self, name: str, verb: str, *expected: object) -> None:
        # A change of a leader can add a failure.
        seen = [it for it in self._ask(self._support, "steer", "steered", name, verb) if it != "failed"]
        assert seen == list(map(str, expected)), f"{self._support.client} sees {seen} in {self._topic}"


def named_jobs(stage: Stage) -> list[str]:
    clients = list(stage.clients)
    shops = [_Shop(stage, client, clients[(at + 2) % len(clients)]) for at, client in enumerate(clients)]
    at_once(_Shop.let_a_child_die, shops)
    stage.leader.signal(signal.SIGKILL)
    at_once(_Shop.revive, shops)
    stage.leader.start()
    return at_once(_Shop.cancel, shops)
