"""A deploy under load, with the settings of docs/coding/production.md."""

import json
import threading
from datetime import datetime
from typing import Any

from driver import RUST_TASKS, Driver
from nodes import fields, in_thread, poll
from stage import Stage, for_each_client

_EVERY_MS = {"old": 500, "new": 700}


class Deploy:
    def __init__(self, stage: Stage, client: str) -> None:
        self._stage, self._client, self._call = stage, client, stage.cluster.call
        self.topic = stage.name(client, "orders")
        self._clock = f"{self.topic}:clock"
        self._has_schedules = client != "rust"
        self.publisher = "old"
        self.published = 0
        self.is_over = threading.Event()
        self._times: list[str] = []
        self._call("QSET", self.topic, "MAXDELIVER", 20)

    def publish_until_over(self) -> None:
        """The new version writes the field as a text, which the old one cannot read."""
        while not self.is_over.wait(0.02):
            order = self.published + 1
            body = {"order": order if self.publisher == "old" else str(order)}
            self._call("PUB", self.topic, json.dumps(body), "ID", order)
            self.published = order

    def start(self, version: str) -> Driver:
        driver = self._stage.connect(self._client)
        driver.send("serve", self.topic, version, _EVERY_MS[version])
        self.expect_rule(version)
        return driver

    def stop(self, driver: Driver) -> None:
        """As an orchestrator does: it asks, and kills the process when the grace is over."""
        driver.stop("serve")
        self._times += [words[0] for words in driver.events("rang", self._clock)]
        self._stage.kill(driver)

    def _schedule(self) -> dict[str, Any]:
        return json.loads(self._call("GET", f"{self._clock}:schedule:clock") or '{"rule": {}}')

    def expect_rule(self, version: str) -> None:
        if self._has_schedules:
            rule = {"every": _EVERY_MS[version]}
            poll(f"the {version} rule of {self._clock}", lambda: self._schedule()["rule"] == rule)

    def wait_without_workers(self) -> int | None:
        """Returns the time of the schedule that has passed meanwhile."""
        goal = self.published + 50
        poll("further orders", lambda: self.published >= goal)
        if not self._has_schedules:
            return None
        due_ms: int = self._schedule()["next"]
        poll("the time of the schedule", lambda: int(self._call("TIME")[0]) * 1000 > due_ms)
        return due_ms

    def expect_time(self, driver: Driver, due_ms: int | None) -> None:
        def times() -> list[int]:
            texts = [words[0].replace("Z", "+00:00") for words in driver.events("rang", self._clock)]
            return [round(datetime.fromisoformat(text).timestamp() * 1000) for text in texts]

        if self._client == RUST_TASKS:
            # The job of a task does not know its time. ../tasks/languages.py checks the owed job.
            driver.wait_for("rang", self._clock)
        else:
            poll(f"the job that {self._clock} owes", lambda: due_ms is None or due_ms in times())

    def expect_failures(self) -> None:
        def have_failed() -> bool:
            _, jobs = self._call("PEEK", self.topic, "CURSOR", 0, "STATE", "delayed")
            return len(jobs) >= 10

        poll(f"an old worker fails jobs of {self.topic}", have_failed)

    def return_long_job(self, driver: Driver) -> None:
        """Stops the only worker during a job that outlasts its grace."""
        id = self._call("PUB", self.topic, json.dumps({"order": 0}), "ID", 0, "PRIORITY", 9)
        driver.wait_for("hangs", self.topic)
        self.stop(driver)
        job = fields(self._call("QGET", self.topic, id))
        assert (job["state"], job["failures"]) == ("ready", 0), f"the long job of {self.topic} is {job}"

    def check(self) -> str:
        assert not self._stage.cluster.bodies(f"{self.topic}.dlq"), f"{self.topic} has dead letters"
        keys = [f"{self.topic}:done:{order}" for order in range(self.published + 1)]
        keys += [f"{self._clock}:done:{time}" for time in self._times]
        wrong = {key: count for key in keys if (count := self._call("GET", key)) != "1"}
        assert not wrong, f"these jobs have not committed once: {wrong}"
        assert len(set(self._times)) == len(self._times), f"a time of {self._clock} has run twice"
        return f"{self.published + 1} jobs, {len(self._times)} times, 0 dead"


@for_each_client
def deploy(stage: Stage, client: str) -> str:
    deploy = Deploy(stage, client)
    load = in_thread(deploy.publish_until_over)
    try:
        old = deploy.start("old")
        new = deploy.start("new")
        deploy.publisher = "new"
        deploy.expect_failures()
        # An old worker restarts in the middle of the rollout, and brings its rule back for a while.
        deploy.stop(old)
        deploy.stop(deploy.start("old"))
        deploy.expect_rule("new")
        # The rollback leaves jobs that only the new version can read.
        old = deploy.start("old")
        deploy.stop(new)
        deploy.publisher = "old"
        deploy.return_long_job(old)
        owed_ms = deploy.wait_without_workers()
        new = deploy.start("new")
        deploy.expect_time(new, owed_ms)
    finally:
        deploy.is_over.set()
    load.result()
    poll(
        f"{deploy.topic} is empty", lambda: fields(stage.cluster.call("QINFO", deploy.topic))["messages"] == 0
    )
    deploy.stop(new)
    return deploy.check()
