#!/usr/bin/env python3
"""Runs the scenarios against client libraries, with three real nodes. See README.md."""

import argparse
import os
import signal
import sys
import threading
import time
import traceback
from contextlib import ExitStack, closing
from pathlib import Path

from nodes import Cluster, release_ports
from scenarios import FOR_ALL_CLUSTERS, FOR_SECURE_CLUSTERS, Scenario, Stage

_DRIVERS = Path(__file__).resolve().parent / "drivers"
CLIENTS = {
    "python": [sys.executable, str(_DRIVERS / "python_blocking.py")],
    "python-asyncio": [sys.executable, str(_DRIVERS / "python_asyncio.py")],
}


def play(cluster: Cluster, client: str, scenario: Scenario) -> bool:
    begun_at = time.monotonic()
    title = f"{client:16}shards: {cluster.shards:<3}{scenario.__name__:18}"
    try:
        with ExitStack() as cleanup:
            cluster.wait_until_ready()
            stage = Stage(cluster, CLIENTS[client], scenario.__name__, cleanup)
            counted = scenario(stage)
            stage.driver.finish()
    except Exception:
        lines = [f"{title}FAILED", traceback.format_exc()]
        for node in cluster.nodes:
            lines += [f"The log of node {node.number} ends with:", *node.log.read_text().splitlines()[-10:]]
        print("\n".join(lines), flush=True)
        return False
    print(f"{title}ok {time.monotonic() - begun_at:5.1f} s  {counted}\n", end="", flush=True)
    return True


def play_all(server: str, client: str, shard_counts: list[int], only: list[str]) -> bool:
    """The clusters run at the same time, because a scenario mostly waits for timers."""
    results: list[bool] = []

    def play_on(cluster: Cluster) -> None:
        scenarios = FOR_ALL_CLUSTERS + FOR_SECURE_CLUSTERS * bool(cluster.ca_file)
        # The first failure ends the series, because it may leave the cluster with a fault.
        results.append(all(play(cluster, client, s) for s in scenarios if not only or s.__name__ in only))

    with ExitStack() as cleanup:
        cleanup.callback(release_ports)
        clusters = [
            cleanup.enter_context(closing(Cluster(server, shards=shards, is_secure=shards > 1)))
            for shards in shard_counts
        ]
        if not clusters[0].has_waiting_reads():
            print("skipped: following a key, because this server has no GETV AFTER", flush=True)
            if os.environ.get("CI"):
                return False
        threads = [threading.Thread(target=play_on, args=(cluster,), daemon=True) for cluster in clusters]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    return results == [True] * len(clusters)


def main() -> int:
    names = [scenario.__name__ for scenario in FOR_ALL_CLUSTERS + FOR_SECURE_CLUSTERS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--server", default=os.environ.get("QUORATE_SERVER"), help="the program quorate-server"
    )
    parser.add_argument("--client", action="append", choices=CLIENTS, help="default: all")
    parser.add_argument("--shards", action="append", type=int, help="default: 1 and 4")
    parser.add_argument("--scenario", action="append", choices=names, default=[], help="default: all")
    options = parser.parse_args()
    if not options.server or not os.access(options.server, os.X_OK):
        parser.error("name the program quorate-server with --server or QUORATE_SERVER")
    if not __debug__:
        parser.error("the checks are assertions, so run Python without -O")
    # The nodes must end with this process.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    clients, shard_counts = options.client or CLIENTS, options.shards or [1, 4]
    results = [play_all(options.server, client, shard_counts, options.scenario) for client in clients]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
