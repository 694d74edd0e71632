"""The cluster refuses requests for a while. Work must go on afterwards, without being repeated."""

import re
from typing import Any

from job_scenarios import Jobs
from nodes import Cluster, ReplyError, fields, poll
from stage import Scenario, Stage, for_each_client

_LONG_LEASE_MS = 600_000
_FULL_DISK = "shard 0 rejects writes: the disk of node 1 is full; delete data"


def _wait_for_errors(cluster: Cluster, code: str, more: int) -> None:
    def count() -> int:
        found = re.search(rf"errorstat_{code}:count=(\d+)", cluster.call("INFO", "errorstats"))
        return int(found[1]) if found else 0

    goal = count() + more
    poll(f"{more} further {code}", lambda: count() >= goal)


def _fill_memory(cluster: Cluster) -> None:
    size, keys = 1 << 19, 0
    while size:
        try:
            cluster.call("SET", keys, "x" * size)
            keys += 1
        except ReplyError as error:
            assert str(error).startswith("OOM"), error
            size //= 2


def _first_job(cluster: Cluster, jobs: Jobs) -> dict[str, Any]:
    return fields(cluster.call("PEEK", jobs.topic, "CURSOR", 0)[1][0])


@for_each_client
def full_memory(stage: Stage, client: str) -> str:
    stage = stage.with_own_node("--store-max-memory=1m")
    cluster, driver = stage.cluster, stage.connect(client)
    _fill_memory(cluster)
    returned, stopped, waiting = (Jobs(stage, client, 1, word) for word in ("returned", "stopped", "waiting"))

    returned.publish("add")
    returned.handle(driver, 1, lease_ms=3000).wait_for("began", returned.topic, 2)
    driver.stop("handle")
    stopped.publish("add")
    driver = stopped.handle(stage.connect(client), 1, _LONG_LEASE_MS)
    _wait_for_errors(cluster, "OOM", 3)
    driver.stop("handle")
    for jobs in (returned, stopped):
        job = _first_job(cluster, jobs)
        assert job["failures"] == 0 and "OOM" in (job["reason"] or ""), f"{jobs.topic}: {job}"

    waiting.publish("add")
    driver = waiting.handle(stage.connect(client), 1, _LONG_LEASE_MS)
    _wait_for_errors(cluster, "OOM", 5)
    assert fields(cluster.call("LOCKINFO", f"{waiting.topic}:lock"))["holders"], f"{client} has no lock"
    cluster.call("DEL", 0)
    for jobs in (returned, stopped):
        jobs.check(jobs.handle(driver, 1))
    waiting.finish(driver)
    runs = waiting.runs(driver, "add-1")
    assert len(runs) == 1, f"the job of {waiting.topic} ran as {runs}"
    return "3 jobs, 0 dead"


@for_each_client
def full_disk(stage: Stage, client: str) -> str:
    jobs, proxy = (
        Jobs(stage, client, max_deliver=1),
        stage.refusing_proxy(":done:", "BUSY", _FULL_DISK, "disk_full"),
    )
    jobs.publish("pass")
    driver = jobs.handle(stage.connect(client, [proxy]), 1, lease_ms=3000)
    driver.wait_for("began", jobs.topic, 2)
    job = _first_job(stage.cluster, jobs)
    assert _FULL_DISK in (job["reason"] or "") and proxy.refusals > 2, f"{jobs.topic}: {job}"
    proxy.is_refusing = False
    return jobs.finish(driver)


@for_each_client
def refused_lock(stage: Stage, client: str) -> str:
    def refuse(code: str, text: str, cause: str) -> None:
        jobs, proxy = Jobs(stage, client, 1, code), stage.refusing_proxy(":lock", code, text, cause)
        jobs.publish("add")
        driver = jobs.handle(stage.connect(client, [proxy]), 1, lease_ms=3000)
        poll(f"two refusals for {jobs.topic}", lambda: proxy.refusals >= 2)
        proxy.is_refusing = False
        jobs.finish(driver)

    refuse("OOM", "the memory of node 1 is full", "memory_full")
    refuse("BUSY", _FULL_DISK, "disk_full")
    return "2 jobs, 0 dead"


@for_each_client
def behind_full_topic(stage: Stage, client: str) -> str:
    jobs, cluster = Jobs(stage, client, max_deliver=1), stage.cluster
    following = f"{jobs.topic}:next"
    cluster.call("QSET", following, "MAXLEN", 1)
    # If each of these waited for a lease of its own, the last job would not begin in time.
    jobs.publish(*["forward"] * 20, "pass")
    driver = jobs.handle(stage.connect(client), 1, lease_ms=4000)
    poll(f"the last job of {jobs.topic}", lambda: jobs.runs(driver, "pass-21"))
    cluster.call("QSET", following, "MAXLEN", 100)
    return jobs.finish(driver)


@for_each_client
def ended_node_session(stage: Stage, client: str) -> str:
    text = "the session of this connection's node has ended; reconnect and retry"
    for command, arguments, event in (
        ("visit", [], "visited"),
        ("campaign", ["here", 30_000], "leads"),
        ("work", [], "worked"),
    ):
        name = stage.name(client, command)
        stage.cluster.call("PUB", name, 1, "ID", 1)
        proxy = stage.refusing_proxy(name, "ERR", text, "node_session_ended")
        driver = stage.connect(client, [proxy])
        driver.send(command, name, *arguments)
        poll(f"{name} is repeated", lambda p=proxy, d=driver, n=name: d.events("failed", n) or p.refusals > 3)
        proxy.is_refusing = False
        driver.wait_for(event, name)
        driver.stop(command)
    return "3 waits"


@for_each_client
def refused_crowd(stage: Stage, client: str) -> str:
    lock, topic, calls = stage.name(client, "lock"), stage.name(client, "topic"), 600
    proxy = stage.refusing_proxy(topic, "BUSY", _FULL_DISK, "disk_full")
    driver = stage.connect(client, [proxy])
    driver.send("campaign", lock, "here", 5000)
    driver.wait_for("leads", lock)
    for body in range(calls):
        driver.send("put", topic, body)
    poll(f"{client} has refusals", lambda: proxy.refusals > calls)
    assert stage.cluster.call("LOCK", lock, "WAIT", 6000) is None, f"{client} has not renewed its lock"
    proxy.is_refusing = False
    driver.wait_for("published", topic, calls)
    assert sorted(map(int, stage.cluster.bodies(topic))) == list(range(calls))
    driver.stop("campaign")
    return f"{calls} messages, {proxy.refusals} refusals"


ALL: list[Scenario] = [
    full_memory,
    full_disk,
    refused_lock,
    behind_full_topic,
    ended_node_session,
    refused_crowd,
]
