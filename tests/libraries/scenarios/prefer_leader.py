"""The URL option `prefer=leader`. It needs a secure cluster, where users tell the clients apart.

On a busy machine, the leader looks far, or the first search exceeds its 0.3 s. So the gate runs
this scenario alone, and each check allows the client several searches.
"""

from collections.abc import Sequence
from functools import partial

from driver import Driver, body_for
from nodes import Node, at_once, poll
from proxy import Proxy
from stage import Stage

_LEASE_MS = 300_000


def _lead(stage: Stage, node: Node) -> None:
    stage.cluster.call("MEMBER", "LEAD", node.number, "SHARD", 0)
    poll(f"node {node.number} leads", lambda: stage.cluster.leader() is node)


def _connect(stage: Stage, client: str, user: str, nodes: Sequence[Node | Proxy]) -> Driver:
    return stage.connect(client, nodes, user_of=user, options="?prefer=leader")


def _is_at(stage: Stage, user: str, node: Node) -> bool:
    return f" user={stage.user(user)} " in node.call("CLIENT", "LIST")


def _wait_until_only_at(stage: Stage, user: str, node: Node) -> None:
    poll(
        f"{user} uses only node {node.number}",
        lambda: all(_is_at(stage, user, each) == (each is node) for each in stage.cluster.nodes),
    )


def _count(stage: Stage, driver: Driver, user: str) -> None:
    driver.send("count", stage.name(user, "counter"))
    driver.wait_for("counted", stage.name(user, "counter"))


def _stop_counting(stage: Stage, driver: Driver, user: str) -> int:
    driver.stop("count")
    key = stage.name(user, "counter")
    replies = driver.numbers("counted", key)
    assert replies == list(range(1, int(stage.cluster.call("GET", key)) + 1)), f"{key} has {replies}"
    return len(replies)


def _stay_away_from_far_leader(stage: Stage, client: str) -> None:
    user, far = f"{client}-far", stage.proxy(stage.leader)
    far.reply_delay = 0.015
    driver = _connect(stage, client, user, [*stage.followers, far])
    _count(stage, driver, user)
    poll(f"{client} has tried the far leader", lambda: far.connections)
    _wait_until_only_at(stage, user, stage.followers[0])
    _stop_counting(stage, driver, user)


def _hold_at_leader(stage: Stage, client: str, nodes: Sequence[Node | Proxy]) -> Driver | None:
    """A client with a lock never moves, so only its first search can bring it to the leader."""
    user = f"{client}-holder"
    driver, lock = _connect(stage, client, user, nodes), stage.name(user, "lock")
    driver.send("hold", lock, _LEASE_MS)
    driver.wait_for("held", lock)
    if _is_at(stage, user, stage.leader) and not _is_at(stage, user, stage.followers[0]):
        return driver
    stage.kill(driver)
    stage.cluster.call("LOCKFORCE", lock)
    return None


def prefer_leader(stage: Stage) -> list[str]:
    leader, (first, second) = stage.leader, stage.followers
    silent = stage.proxy(leader)
    silent.is_cut = True
    nodes: list[Node | Proxy] = [first, silent, second, leader]

    def start_mover(client: str) -> Driver:
        mover = _connect(stage, client, client, nodes)
        _count(stage, mover, client)
        return mover

    def wake_holder(client: str) -> None:
        holder, user = holders[client], f"{client}-holder"
        # Its only handler is busy, so its connection awaits nothing between two increments.
        holder.send("handle", stage.name(user, "jobs"), 1, _LEASE_MS, 0)
        stage.cluster.call("PUB", stage.name(user, "jobs"), body_for(client, "hang-1"))
        holder.wait_for("began", stage.name(user, "jobs"))
        _count(stage, holder, user)

    def finish(client: str) -> str:
        holder, user = holders[client], f"{client}-holder"
        _stop_counting(stage, holder, user)
        _, leased = stage.cluster.call("PEEK", stage.name(user, "jobs"), "CURSOR", 0, "STATE", "leased")
        runs = holder.events("began", stage.name(user, "jobs"))
        assert len(leased) == len(runs) == 1, f"{client} has returned its job: {leased}, {runs}"
        assert not holder.events("lost", stage.name(user, "lock")), f"{client} has lost its lock"
        assert not _is_at(stage, user, second), f"{client} has moved with a job and a lock"
        stage.kill(holder)
        return f"{_stop_counting(stage, movers[client], client)} increments, 1 move"

    _lead(stage, leader)
    holders = {
        client: poll(f"{client} begins at the leader", partial(_hold_at_leader, stage, client, nodes))
        for client in stage.clients
    }
    at_once(partial(_stay_away_from_far_leader, stage), stage.clients)
    movers = dict(zip(stage.clients, at_once(start_mover, stage.clients), strict=True))
    _lead(stage, second)
    # The holders have been idle, so their first check of the leader would be due at once.
    at_once(wake_holder, stage.clients)
    for client in stage.clients:
        _wait_until_only_at(stage, client, second)
    stage.cluster.call("MEMBER", "LEAD", "AUTO")
    return at_once(finish, stage.clients)
