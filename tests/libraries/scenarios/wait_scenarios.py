"""Requests that wait, and memberships, while their client or their node is away."""

import signal
import time

from driver import Driver
from job_scenarios import Jobs
from nodes import Cluster, at_once, fields, poll
from stage import IN_ORDER, Stage, for_each_client


def _addresses(cluster: Cluster, lock: str, role: str = "holders") -> list[str]:
    return [fields(one)["owner"].split()[-1] for one in fields(cluster.call("LOCKINFO", lock))[role]]


def abandoned_requests(stage: Stage) -> list[str]:
    node = stage.followers[0]
    jobs = {client: Jobs(stage, client, max_deliver=1) for client in stage.clients}

    def start(client: str) -> Driver:
        driver = jobs[client].handle(stage.connect(client, options=IN_ORDER), 1)
        jobs[client].publish("pass")
        jobs[client].check(driver)
        return driver

    def go_on_elsewhere(driver: Driver) -> None:
        topic, lock = jobs[driver.client].topic, stage.name(driver.client, "lock")
        driver.send("visit", lock)
        driver.send("put", topic, "pass-2")
        jobs[driver.client].bodies.append("pass-2")
        driver.wait_for("visited", lock)
        driver.wait_for("published", topic)

    def check(driver: Driver) -> str:
        count, lock = jobs[driver.client].finish(driver), stage.name(driver.client, "lock")
        assert not _addresses(stage.cluster, lock), f"an abandoned request has taken {lock}"
        return count

    drivers = at_once(start, stage.clients)
    node.signal(signal.SIGSTOP)
    at_once(go_on_elsewhere, drivers)
    node.signal(signal.SIGCONT)
    stage.cluster.wait_until_ready()
    poll("the old connections end", lambda: len(node.call("CLIENT", "LIST").splitlines()) == 1)
    return at_once(check, drivers)


@for_each_client
def frozen_candidates(stage: Stage, client: str) -> str:
    cluster, name = stage.cluster, stage.name(client, "election")
    frozen, living = stage.connect(client), stage.connect(client)
    for number in range(5):
        frozen.send("campaign", name, f"frozen{number}", 3000)
    poll(f"{name} has 4 candidates", lambda: len(_addresses(cluster, name, "waiters")) == 4)
    living.send("campaign", name, "living", 3000)
    poll(f"{name} has a living candidate", lambda: "living" in _addresses(cluster, name, "waiters"))
    waiters = fields(cluster.call("LOCKINFO", name))["waiters"]
    assert all(fields(waiter).get("standby") for waiter in waiters), f"alerts count these: {waiters}"
    frozen.signal(signal.SIGSTOP)
    leaders: set[str] = set()
    poll(f"a new leader of {name}", lambda: leaders.update(_addresses(cluster, name)) or "living" in leaders)
    # On a busy machine, the first lease may end before the last wait.
    assert len(leaders) <= 3, f"these have led {name}: {leaders}"
    living.wait_for("leads", name)
    living.stop("campaign")
    stage.kill(frozen)
    return f"{len(leaders)} leaders"


def members_return(stage: Stage) -> list[str]:
    cluster, away = stage.cluster, [stage.leader, stage.followers[1]]
    proxies = {client: stage.proxy(stage.followers[0]) for client in stage.clients}

    def join(client: str) -> Driver:
        driver, name = stage.connect(client, [proxies[client]]), stage.name(client, "service")
        driver.send("join", name, "here", 2000)
        driver.wait_for("joined", name)
        return driver

    def check(driver: Driver) -> str:
        name, proxy = stage.name(driver.client, "service"), proxies[driver.client]

        def wait_for_members(count: int) -> None:
            def has_count() -> bool:
                members = _addresses(cluster, name)
                assert members in ([], ["here"]), f"{name} has the members {members}"
                return len(members) == count

            poll(f"{name} has {count} members", has_count)

        # Leases stand still in an outage. The member's old one ends before this one.
        cluster.call("LOCK", f"{name}:timer", "OWNER", "runner", "TTL", 2500)
        poll("a lease ends", lambda: not _addresses(cluster, f"{name}:timer"))
        wait_for_members(1)
        proxy.is_cut = True
        wait_for_members(0)
        proxy.is_cut = False
        wait_for_members(1)
        driver.stop("join")
        wait_for_members(0)
        return "1 member"

    drivers = at_once(join, stage.clients)
    for node in away:
        node.signal(signal.SIGKILL)
    time.sleep(2.5)
    for node in away:
        node.start()
    cluster.wait_until_ready()
    return at_once(check, drivers)


def observer_cut_off(stage: Stage) -> list[str]:
    def follow(client: str) -> Driver:
        driver, key = stage.connect(client, options=IN_ORDER), stage.name(client, "key")
        driver.send("follow", key)
        driver.wait_for("saw", key)
        stage.cluster.call("SET", key, 1)
        driver.wait_for("saw", key, 2)
        return driver

    def change(driver: Driver) -> str:
        key = stage.name(driver.client, "key")
        stage.leader.call("SET", key, 2, "EX", 20)
        driver.wait_for("saw", key, 3)
        assert driver.numbers("saw", key)[:3] == [0, 1, 2], f"{driver.client} has missed a value"
        return "3 states"

    drivers, proxy = at_once(follow, stage.clients), stage.cluster.peer_proxies[stage.followers[0]]
    proxy.is_cut = True
    poll("the node misses its leader", lambda: not stage.followers[0].is_ready())
    counts = at_once(change, drivers)
    proxy.is_cut = False
    return counts
