"""Which node a client uses. These scenarios need a secure cluster, where users tell clients apart.

On a busy machine, the leader looks far, or the first search exceeds its 0.3 s. So the gate runs
the scenarios that expect a client at the leader alone, and each check allows several searches.
"""

import socket
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

from driver import Driver, body_for
from nodes import PATIENCE, Node, at_once, fields, poll
from proxy import Proxy
from stage import IN_ORDER, Stage

_LEASE_MS = 300_000
_RECONNECTS = 10


def _lead(stage: Stage, node: Node) -> None:
    stage.cluster.call("MEMBER", "LEAD", node.number, "SHARD", 0)
    poll(f"node {node.number} leads", lambda: stage.cluster.leader() is node)


def _connect(stage: Stage, client: str, user: str, nodes: Sequence[Node | Proxy]) -> Driver:
    """With one shard, the client needs no option."""
    options = "?prefer=leader" if stage.cluster.shards > 1 else ""
    return stage.connect(client, nodes, user_of=user, options=options)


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

    def check_first_node(client: str) -> None:
        user, options = f"{client}-first", "" if stage.cluster.shards > 1 else IN_ORDER
        driver = stage.connect(client, nodes, user_of=user, options=options)
        _count(stage, driver, user)
        _wait_until_only_at(stage, user, first)
        _stop_counting(stage, driver, user)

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
    at_once(check_first_node, stage.clients)
    at_once(partial(_stay_away_from_far_leader, stage), stage.clients)
    movers = dict(zip(stage.clients, at_once(start_mover, stage.clients), strict=True))
    _lead(stage, second)
    # The holders have been idle, so their first check of the leader would be due at once.
    at_once(wake_holder, stage.clients)
    for client in stage.clients:
        _wait_until_only_at(stage, client, second)
    stage.cluster.call("MEMBER", "LEAD", "AUTO")
    return at_once(finish, stage.clients)


def default_leader(stage: Stage) -> list[str]:
    return prefer_leader(stage.with_own_cluster(size=3, shards=1, is_secure=True))


def _take_connection(node: Node, cleanup: ExitStack) -> bool:
    """Logs in, because a new client would replace a connection without a login."""
    connection = cleanup.enter_context(socket.create_connection(("127.0.0.1", node.port), PATIENCE))
    connection.sendall(" ".join(node.login).encode() + b"\r\n")
    return b"BUSY" not in connection.recv(1024)


def full_leader(stage: Stage) -> list[str]:
    stage = stage.with_own_cluster("--max-clients=64", size=3, shards=1, is_secure=True)
    _lead(stage, stage.leader)

    def start(client: str) -> Driver:
        driver = stage.connect(client, [stage.leader, *stage.followers])
        _count(stage, driver, client)
        assert _is_at(stage, client, stage.followers[0]), f"{client} does not use the next node"
        return driver

    def finish(driver: Driver) -> str:
        poll(f"{driver.client} uses the leader", lambda: _is_at(stage, driver.client, stage.leader))
        return f"{_stop_counting(stage, driver, driver.client)} increments, 1 move"

    with ExitStack() as connections:
        poll("the leader is full", lambda: not _take_connection(stage.leader, connections))
        drivers = at_once(start, stage.clients)
    stage.cluster.wait_until_ready()
    return at_once(finish, drivers)


def user_without_status(stage: Stage) -> list[str]:
    stage = stage.with_own_cluster(size=3, shards=1, is_secure=True)

    def reconnect_often(client: str) -> str:
        user, key = stage.user(client), stage.name(client, "counter")
        driver = stage.connect(client, rules=["-status"])
        _count(stage, driver, client)
        for _ in range(_RECONNECTS):
            for node in stage.cluster.nodes:
                node.call("CLIENT", "KILL", "USER", user)
            driver.wait_for("counted", key, int(stage.cluster.call("GET", key)) + 2)
        entries = [fields(entry) for node in stage.cluster.nodes for entry in node.call("ACL", "LOG", 128)]
        refusals = sum(entry["count"] for entry in entries if entry["username"] == user)
        # One for each node. On a busy machine, a search can end before its refusals arrive.
        assert refusals < _RECONNECTS, f"{client} was refused {refusals} times"
        _stop_counting(stage, driver, client)
        return f"{_RECONNECTS} reconnects, {refusals} refusals"

    return at_once(reconnect_often, stage.clients)
