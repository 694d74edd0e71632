"""Measures the time from SIGKILL of the named node to the next acknowledged write."""

import contextlib
import functools
import itertools
import random
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import redis

from nodes import Cluster, Node, ReplyError, free_port, poll, release_ports
from programs import Program, command_of
from sentinels import MASTER, Settings, addresses, named_node
from workload import Loop


@dataclass
class Servers:
    sentinels: list[str]
    directory: Path
    kill_named: Callable[[], float]
    """Returns the time at which it sent the signal."""


@dataclass
class Failover:
    seconds: float
    lost_writes: int


Rows = dict[str, Callable[[], contextlib.AbstractContextManager[Servers]]]


def _choose_leader(cluster: Cluster, node: Node) -> None:
    def choose() -> bool:
        with contextlib.suppress(ReplyError):
            return cluster.call("MEMBER", "LEAD", node.number) == "OK"
        return False

    poll("a leader is chosen", choose)
    poll("the chosen node leads", lambda: cluster.leader() is node)


@contextlib.contextmanager
def _quorate(server: str, named_leads: bool) -> Iterator[Servers]:
    with contextlib.closing(Cluster(server, f"--sentinel-master={MASTER}")) as cluster:
        named = named_node(cluster.nodes)
        leader = (
            named if named_leads else random.choice([node for node in cluster.nodes if node is not named])
        )
        _choose_leader(cluster, leader)

        def kill() -> float:
            assert named_node(cluster.nodes) is named, "the named node has changed by itself"
            assert (cluster.leader() is named) == named_leads, "the leader has changed by itself"
            now = time.monotonic()
            named.signal(signal.SIGKILL)
            return now

        yield Servers(addresses(cluster.nodes, first=named), cluster.directory, kill)


def _wait_for_redis(port: int, what: str, probe: Callable[[redis.Redis], bool]) -> None:
    def attempt() -> bool:
        with contextlib.suppress(redis.ConnectionError), redis.Redis("127.0.0.1", port) as client:
            return probe(client)
        return False

    poll(what, attempt)


def _can_fail_over(sentinel: redis.Redis) -> bool:
    links = [replica["master-link-status"] for replica in sentinel.sentinel_slaves(MASTER)]
    return links == ["ok", "ok"] and len(sentinel.sentinel_sentinels(MASTER)) == 2


@contextlib.contextmanager
def _redis(down_after_ms: int) -> Iterator[Servers]:
    """A master, two replicas and three Sentinels. All Sentinels survive the kill."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="redis-")))

        def start(port: int, lines: list[str], *flags: str) -> subprocess.Popen[bytes]:
            home = directory / str(port)
            home.mkdir()
            (home / "redis.conf").write_text("\n".join(["bind 127.0.0.1", f"port {port}", *lines, ""]))
            process = subprocess.Popen(
                ["redis-server", "redis.conf", *flags], cwd=home, stdout=subprocess.DEVNULL
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        master_port = free_port()
        master = start(master_port, ["repl-diskless-sync no"])
        for port in (free_port(), free_port()):
            start(port, [f"replicaof 127.0.0.1 {master_port}"])
            _wait_for_redis(port, "a replica", lambda client: client.info()["master_link_status"] == "up")
        sentinel_ports = [free_port() for _ in range(3)]
        monitor = [
            f"sentinel monitor {MASTER} 127.0.0.1 {master_port} 2",
            f"sentinel down-after-milliseconds {MASTER} {down_after_ms}",
            # By default, Sentinels would wait for six minutes after a split vote.
            f"sentinel failover-timeout {MASTER} 10000",
        ]
        for port in sentinel_ports:
            start(port, monitor, "--sentinel")
        for port in sentinel_ports:
            _wait_for_redis(port, "a Sentinel knows all others", _can_fail_over)

        def kill() -> float:
            now = time.monotonic()
            master.kill()
            master.wait()
            return now

        yield Servers([f"127.0.0.1:{port}" for port in sentinel_ports], directory, kill)


def rows(server: str) -> Rows:
    return {
        "Quorate, the named node leads": functools.partial(_quorate, server, named_leads=True),
        "Quorate, the named node follows": functools.partial(_quorate, server, named_leads=False),
    }


def redis_rows() -> Rows:
    return {f"Redis, down-after-milliseconds {ms}": functools.partial(_redis, ms) for ms in (1000, 5000)}


def _measure(program: Program, servers: Servers) -> Failover:
    counts = []

    def count() -> bool:
        counts.append(program.ask("count"))
        return True

    loop = Loop(count)
    try:
        loop.wait_for_progress()
        # A random number, so that the kill has no fixed distance from the servers' periodic checks.
        writes_before_kill = random.randrange(100, 200)
        poll("the writes before the kill", lambda: len(counts) >= writes_before_kill)
        killed_at = servers.kill_named()
        loop.wait_for_progress()
        loop.finish()
    finally:
        loop.cancel()
    lost_writes = sum(max(0, earlier + 1 - later) for earlier, later in itertools.pairwise(counts))
    # The longest gap, because the first reply after the kill can still come from the killed node.
    return Failover(loop.longest_gap_seconds(killed_at), lost_writes)


def run(names: list[str], built: Path, rows: Rows, kills: int) -> None:
    print("| client | servers | kills | minimum | median | maximum | lost writes |")
    print("|---|---|---|---|---|---|---|")
    for name, (row, start_servers) in itertools.product(names, rows.items()):
        failovers = []
        for _ in range(kills):
            with start_servers() as servers:
                log = servers.directory / "program.log"
                program = Program(command_of(name, built), Settings(servers.sentinels), log)
                with contextlib.closing(program):
                    failovers.append(_measure(program, servers))
            release_ports()
        seconds = [failover.seconds for failover in failovers]
        times = " | ".join(f"{pick(seconds):.2f} s" for pick in (min, statistics.median, max))
        lost_writes = sum(failover.lost_writes for failover in failovers)
        print(f"| {name} | {row} | {kills} | {times} | {lost_writes} |", flush=True)
