"""Compares lone writes through a follower and at the leader: `prefer_leader.py SERVER`.

Both clients have the same addresses, with the leader last. They take turns, so that a change in
the load of the machine meets both.
"""

import argparse
import contextlib
import re
import statistics
import time

import servers

import quorate
from nodes import Cluster

_ROUNDS = 10


def cpu_seconds(cluster: Cluster) -> float:
    """Returns the time that all nodes have used so far."""
    text = "".join(node.call("INFO", "cpu") for node in cluster.nodes)
    return sum(map(float, re.findall(r"used_cpu_(?:sys|user):([\d.]+)", text)))


def write(q: quorate.Client, count: int) -> list[float]:
    """Returns the time of each write."""
    times = []
    for number in range(count):
        begun_at = time.perf_counter()
        q.set("key", number)
        times.append(time.perf_counter() - begun_at)
    return times


def main() -> None:
    """Prints a row for each URL."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", help="the program quorate-server")
    parser.add_argument("--writes", type=int, default=5000, help="for each URL")
    options = parser.parse_args()
    if options.writes < _ROUNDS:
        parser.error(f"--writes must be at least {_ROUNDS}")
    with contextlib.ExitStack() as stack:
        cluster = servers.start_cluster(stack, options.server, 3)
        leader = cluster.leader()
        nodes = sorted(cluster.nodes, key=lambda node: node is leader)
        url = "quorate://" + ",".join(node.address for node in nodes)
        urls = {"through a follower": f"{url}?prefer=first", "at the leader": url}
        clients = {name: stack.enter_context(quorate.connect(url)) for name, url in urls.items()}
        times: dict[str, list[float]] = {name: [] for name in urls}
        cpu = dict.fromkeys(urls, 0.0)
        for _ in range(_ROUNDS):
            for name, q in clients.items():
                write(q, 10)
                before = cpu_seconds(cluster)
                times[name] += write(q, options.writes // _ROUNDS)
                cpu[name] += cpu_seconds(cluster) - before
        if cluster.leader() is not leader or leader.call("CLIENT", "LIST").count("quorate-python") != 1:
            raise SystemExit("the leader has changed, or the client has not found it; run this again")
    print(f"{'µs for a write':20}{'median':>10}{'p99':>10}{'CPU of all nodes':>20}")
    for name, all_times in times.items():
        median, p99 = statistics.median(all_times), statistics.quantiles(all_times, n=100)[-1]
        print(f"{name:20}{median * 1e6:10.0f}{p99 * 1e6:10.0f}{cpu[name] / len(all_times) * 1e6:20.0f}")


if __name__ == "__main__":
    main()
