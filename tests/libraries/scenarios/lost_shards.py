"""A client leaves its node only if that node cannot serve, and another one can."""

import functools
import itertools
import operator
import signal
from binascii import crc_hqx
from typing import NamedTuple

from driver import body_for
from nodes import Cluster, Node, at_once, fields, poll
from stage import Stage

# After 10 s, the sessions of the nodes in the lost shard end, which changes their reply to READY.
_OUTAGE_MS = 13_000
# More than a client sends at a time, and than its session can have pending.
_CROWD = 1600


def _name_in(stage: Stage, client: str, shard: int, word: str) -> str:
    tags = (str(number) for number in itertools.count())
    shards = stage.cluster.shards
    tag = next(tag for tag in tags if crc_hqx(tag.encode(), 0) % 16384 * shards // 16384 == shard)
    return f"{stage.user(client)}:{{{tag}}}{word}"


def _replicas(cluster: Cluster) -> list[set[Node]]:
    """Returns the nodes of each shard, once all have their replicas."""

    def settled() -> list[set[Node]] | None:
        shards = [fields(shard) for shard in cluster.call("SHARDS")]
        if any(sorted(shard["replicas"]) != sorted(shard["target"]) or shard["learners"] for shard in shards):
            return None
        return [{cluster.nodes[number - 1] for number in shard["replicas"]} for shard in shards]

    return poll("the replicas are in place", settled)


class _Layout(NamedTuple):
    healthy: int
    lost: int
    kept: list[Node]
    """The majority of the healthy shard: the node of the clients, and the leader."""
    others: list[Node]
    """The first two are the majority of the lost shard."""


def _lay_out(cluster: Cluster) -> _Layout:
    """Shard 0 has a replica on all five nodes, and each other shard on three."""
    replicas = _replicas(cluster)
    healthy, lost, kept = next(
        (healthy, lost, kept)
        for healthy, lost in itertools.permutations(range(1, cluster.shards), 2)
        for kept in itertools.combinations(replicas[healthy], 2)
        if len(replicas[lost] - set(kept)) >= 2
    )
    # A change of its leader may repeat a job.
    cluster.call("MEMBER", "LEAD", kept[1].number, "SHARD", healthy)
    poll("the leader", lambda: fields(cluster.call("SHARDS")[healthy])["leader"] == kept[1].number)
    others = sorted(set(cluster.nodes) - set(kept), key=lambda node: node not in replicas[lost])
    return _Layout(healthy, lost, list(kept), others)


class _Worker:
    """Runs one job in the healthy shard, and counts in both shards."""

    def __init__(self, stage: Stage, client: str, layout: _Layout) -> None:
        self._cluster = stage.cluster
        self._topic = _name_in(stage, client, layout.healthy, "jobs")
        self._healthy_counter = _name_in(stage, client, layout.healthy, "counter")
        self._lost_counter = _name_in(stage, client, layout.lost, "counter")
        self._key = _name_in(stage, client, layout.lost, "key")
        self._crowd = _name_in(stage, client, layout.lost, "crowd")
        self._crowd_size = 0
        self._driver = stage.connect(client, [layout.kept[0], *layout.others, layout.kept[1]])
        self._cluster.call("PUB", self._topic, body_for(client, "write+gate"), "ID", 1)
        self._driver.send("obey", self._topic, 30_000, 0)
        self._driver.wait_for("obeys", self._topic)
        for counter in (self._healthy_counter, self._lost_counter):
            self._driver.send("count", counter)
            self._driver.wait_for("counted", counter)

    def use_lost_shard(self, crowd_size: int) -> None:
        self._crowd_size = crowd_size
        self._driver.send("follow", self._key)
        for body in range(crowd_size):
            self._driver.send("put", self._crowd, body)

    def wait_for_healthy_writes(self) -> None:
        self._wait_for_counts(self._healthy_counter, 20)

    def finish_job(self) -> None:
        self._driver.wait_for("saw", self._key)
        self._driver.wait_for("published", self._crowd, self._crowd_size)
        self._wait_for_counts(self._lost_counter, 1)
        # The commit of a lost delivery would succeed too, because no other worker takes the job.
        attempts = [fields(lease)["attempt"] for lease in self._cluster.call("QLEASES", self._topic)]
        assert attempts == [1], f"the job of {self._topic} has lost its first delivery"
        self._cluster.call("SET", f"{self._topic}:gate", 1)
        poll(f"{self._topic} is done", lambda: self._cluster.call("GET", f"{self._topic}:done") == "1")
        runs = len(self._driver.events("obeys", self._topic))
        assert runs == 1, f"the job of {self._topic} has run {runs} times"

    def stop(self) -> str:
        self._driver.stop("count", "obey")
        return "1 job, 1 run"

    def _wait_for_counts(self, counter: str, count: int) -> None:
        self._driver.wait_for("counted", counter, len(self._driver.events("counted", counter)) + count)


def _outlast(stage: Stage, layout: _Layout, dead: list[Node], crowd_size: int) -> list[_Worker]:
    workers = at_once(lambda client: _Worker(stage, client, layout), stage.clients)
    timer = _name_in(stage, "runner", layout.healthy, "timer")
    for node in dead:
        node.signal(signal.SIGKILL)
    stage.cluster.call("LOCK", timer, "OWNER", "runner", "TTL", _OUTAGE_MS)
    at_once(lambda worker: worker.use_lost_shard(crowd_size), workers)
    poll("a lease ends", lambda: not fields(stage.cluster.call("LOCKINFO", timer))["holders"])

    def check_problem(node: Node) -> None:
        text = stage.cluster.first_problem("no_leader", node)["text"]
        assert str(layout.lost) in text.partition("no leader of")[2], text

    # All at once, because the outage must end within the time limit of the calls that wait.
    checks = [functools.partial(check_problem, node) for node in set(stage.cluster.nodes) - set(dead)]
    at_once(operator.call, checks + [worker.wait_for_healthy_writes for worker in workers])
    for node in dead:
        node.start()
    stage.cluster.wait_until_ready()
    at_once(_Worker.finish_job, workers)
    return workers


def lost_shard(stage: Stage) -> list[str]:
    layout = _lay_out(stage.cluster)
    workers = _outlast(stage, layout, layout.others[:2], _CROWD)
    own = layout.kept[0]
    stage.cluster.peer_proxies[own].is_cut = True
    poll("the node misses its leader", lambda: not own.is_ready())
    at_once(_Worker.wait_for_healthy_writes, workers)
    stage.cluster.peer_proxies[own].is_cut = False
    return at_once(_Worker.stop, workers)


def lost_first_shard(stage: Stage) -> list[str]:
    """This cluster has no users. With users, the nodes would close all connections."""
    stage = stage.with_own_cluster(size=5, shards=5)
    layout = _lay_out(stage.cluster)
    return at_once(_Worker.stop, _outlast(stage, layout, layout.others, crowd_size=1))


def unreached_shard(stage: Stage) -> list[str]:
    """A ready node that does not reach the leader of one shard, while another node does."""
    stage = stage.with_own_cluster(size=1, shards=4)

    def put(client: str) -> str:
        # The proxy refuses SESSION OPEN, which the first write to each shard needs.
        proxy = stage.refusing_proxy(
            "OPEN", "CLUSTERDOWN", "shard 3 has no leader with a majority", "no_leader"
        )
        proxy.is_refusing = False
        driver = stage.connect(client, [proxy, stage.leader])
        for shard in (0, 3):
            topic = _name_in(stage, client, shard, "topic")
            driver.send("put", topic, "once")
            driver.wait_for("published", topic)
            assert stage.cluster.bodies(topic) == ["once"]
            proxy.is_refusing = True
        return f"2 messages, {proxy.refusals} refusals"

    return at_once(put, stage.clients)
