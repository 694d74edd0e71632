"""What a scenario has: a node with four shards, a user with a prefix, and its programs."""

import binascii
import json
import os
import unittest
from collections.abc import Sequence
from typing import Any, TypeVar

from nodes import Cluster, fields, poll, release_ports
from proxy import Proxy

from .process import AppProcess, Launcher

P = TypeVar("P", bound=Proxy)


class Stage(unittest.TestCase):
    language: str

    @classmethod
    def setUpClass(cls) -> None:
        cls.addClassCleanup(release_ports)
        cls.cluster = Cluster(os.environ["QUORATE_SERVER"], size=1, shards=4, is_secure=True)
        cls.addClassCleanup(cls.cluster.close)

    def setUp(self) -> None:
        self.user = os.urandom(6).hex()
        self.login = self.cluster.add_user(self.user, self.user)
        self.address = self.cluster.nodes[0].address

    def topics(self, count: int, tag: str = "") -> list[str]:
        """Without a tag, they lie in several shards."""
        return [f"{self.user}:{tag}{os.urandom(4).hex()}" for _ in range(count)]

    def topics_in_different_shards(self, count: int) -> list[str]:
        def shard_of(topic: str) -> int:
            return binascii.crc_hqx(topic.encode(), 0) % 16384 * self.cluster.shards // 16384

        by_shard = {shard_of(topic): topic for topic in self.topics(100)}
        return list(by_shard.values())[:count]

    def use_proxy(self, kind: type[P], *arguments: str) -> P:
        """The programs that start from now on connect through it."""
        proxy = kind(self.cluster.nodes[0].port, *arguments)
        self.addCleanup(proxy.close)
        self.address = proxy.address
        return proxy

    def start(
        self, *tasks: str | dict[str, Any], launcher: Launcher | None = None, **plan: object
    ) -> AppProcess:
        plan["tasks"] = [{"topic": task} if isinstance(task, str) else task for task in tasks]
        app = AppProcess(self.language, f"quorate://{self.login}{self.address}", plan, launcher)
        self.addCleanup(app.kill)
        return app

    def start_idle(self, *tasks: str | dict[str, Any], **plan: object) -> AppProcess:
        app = self.start(*tasks, **plan)
        app.until_health(alive=True, ready=True)
        for task in tasks:
            self.until(task if isinstance(task, str) else task["topic"], waiting=1)
        return app

    def restart_until_empty(self, *topics: str, others: Sequence[str] = (), **plan: Any) -> int:
        """Returns how many processes have died. The app also serves the other topics."""
        apps = [self.start(*others, *topics, **plan)]

        def is_empty() -> bool:
            if apps[-1].process.poll() is not None:
                self.assertEqual(apps[-1].process.returncode, 9, apps[-1].all_events[-1:])
                apps.append(self.start(*others, *topics, **plan))
            return not any(map(self.count, topics))

        poll("the end of all jobs", is_empty)
        return len(apps) - 1

    def submit(self, topic: str, body: str, *options: object, count: int = 1) -> int:
        """Returns the id of the last job."""
        return [self.cluster.call("PUB", topic, json.dumps(body), *options) for _ in range(count)][-1]

    def count(self, topic: str, field: str = "messages") -> int:
        return fields(self.cluster.call("QINFO", topic) or []).get(field, 0)

    def until(self, topic: str, **counts: int) -> None:
        poll(
            f"{topic} has {counts}", lambda: all(self.count(topic, name) == it for name, it in counts.items())
        )

    def until_done(self, *topics: str) -> None:
        for topic in topics:
            self.until(topic, messages=0)
            self.assertEqual(self.count(f"{topic}.dlq"), 0)

    def failures(self, topic: str) -> list[int]:
        return [fields(job)["failures"] for job in self.cluster.call("PEEK", topic, "CURSOR", 0)[1]]

    def reasons(self, topic: str) -> list[str | None]:
        return [fields(job)["reason"] for job in self.cluster.call("PEEK", topic, "CURSOR", 0)[1]]

    def result(self, topic: str, job: int) -> str:
        """Waits until the job is done."""
        (event,) = poll(
            f"the end of job {job}",
            lambda: self.cluster.call("QHISTORY", topic, "JOB", job, "OUTCOME", "done")[1],
        )
        return json.loads(fields(event)["result"].removeprefix("json:"))

    def rows(self) -> list[dict[str, Any]]:
        """A worker has a row for each shard with its topics."""
        rows, cursor = [], 0
        while cursor != "0":
            cursor, page = self.cluster.call("QWORKERS", "CURSOR", cursor, "MATCH", f"{self.user}:*")
            rows += map(fields, page)
        return rows

    def served(self) -> list[str]:
        return sorted(topic for row in self.rows() if row["slots"] for topic in row["topics"])

    def until_served(self, *topics: str) -> None:
        poll(f"a worker serves {len(topics)} topics", lambda: self.served() == sorted(topics))

    def hold(self, lock: str, owner: str = "other") -> None:
        self.cluster.call("LOCK", lock, "OWNER", owner, "TTL", 600_000)

    def until_lock(self, lock: str, field: str, count: int) -> None:
        poll(f"{count} are {field}", lambda: fields(self.cluster.call("LOCKINFO", lock))[field] == count)

    def let_time_pass(self, milliseconds: int) -> None:
        """Only for a scenario in which something must not happen when a timer ends."""
        self.cluster.call("GETV", "never", "AFTER", 0, "WAIT", milliseconds)
