#!/usr/bin/env python3
"""Runs the scenarios against client libraries, with three real nodes. See README.md."""

import argparse
import os
import shutil
import signal
import sys
import time
import traceback
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

from driver import RUST_TASKS, Driver
from nodes import Cluster, at_once, release_ports
from scenarios import (
    FOR_ALL_CLUSTERS,
    FOR_SECURE_CLUSTERS,
    FOR_THE_EXTRA_CLUSTER,
    FOR_THE_IDLE_CLUSTER,
    FOR_THE_LARGE_CLUSTER,
    LEFT_OUT,
    NEED_AN_IDLE_MACHINE,
)
from stage import Scenario, Stage


class Client(NamedTuple):
    command: list[str]
    """Starts the driver. `{programs}` stands for the directory of the server's program."""
    files: tuple[Path, ...] = ()
    """What the driver needs beside its program."""
    advice: str = ""
    """How to get the program and the files."""


_DRIVERS = Path(__file__).resolve().parent / "drivers"
# Without the packages and settings of this machine, a driver starts sooner.
_PYTHON = [sys.executable, "-E", "-S"]
CLIENTS = {
    "python": Client([*_PYTHON, str(_DRIVERS / "python_blocking.py")]),
    "python-asyncio": Client([*_PYTHON, str(_DRIVERS / "python_asyncio.py")]),
    "rust": Client(["{programs}/scenario-driver"], advice="run cargo build --workspace"),
    RUST_TASKS: Client(["{programs}/scenario-driver", "tasks"], advice="run cargo build --workspace"),
    "go": Client(["{programs}/scenario-driver-go"], advice="run .ci/go driver target/debug"),
    "typescript": Client(
        ["node", str(_DRIVERS / "typescript.mjs")],
        files=(_DRIVERS.parents[3] / "client" / "typescript" / "dist" / "index.js",),
        advice="run npm ci && npm run build in client/typescript",
    ),
}


def find_drivers(clients: list[str], server: str, may_skip: bool) -> dict[str, list[str]]:
    """Returns the command of each driver that can run here."""
    found = {}
    for name in clients:
        client = CLIENTS[name]
        command = [word.replace("{programs}", str(Path(server).absolute().parent)) for word in client.command]
        missing = [] if shutil.which(command[0]) else [command[0]]
        missing += [str(file) for file in client.files if not file.exists()]
        if not missing:
            found[name] = command
        elif may_skip:
            print(f"skipped: the client {name}, because {missing[0]} is missing; {client.advice}", flush=True)
        else:
            sys.exit(f"cannot run the client {name}, because {missing[0]} is missing; {client.advice}")
    return found


def play(cluster: Cluster, clients: dict[str, list[str]], scenario: Scenario) -> str | None:
    """Returns the report of a failure."""
    begun_at = time.monotonic()
    title = f"shards: {cluster.shards:<3}{scenario.__name__:22}"
    clients = {name: command for name, command in clients.items() if scenario not in LEFT_OUT.get(name, ())}
    if not clients:
        print(f"{title}skipped: it does not apply to these clients\n", end="", flush=True)
        return None
    try:
        with ExitStack() as cleanup:
            cluster.wait_until_ready()
            stage = Stage(cluster, clients, scenario.__name__, cleanup)
            counts = scenario(stage)
            at_once(Driver.finish, stage.drivers)
    except Exception:
        print(f"{title}FAILED\n", end="", flush=True)
        lines = []
        for log in sorted(cluster.directory.glob("*.log")):
            lines += [
                f"The log of {log.stem} ends with:",
                *log.read_text(errors="replace").splitlines()[-20:],
            ]
        return "\n".join([*lines, traceback.format_exc(), f"{title}FAILED"])
    lines = [f"{title}ok {time.monotonic() - begun_at:5.1f} s"]
    lines += [f"    {client:16}{count}" for client, count in zip(clients, counts, strict=True)]
    # One write, so that the lines of two clusters do not mix.
    print("\n".join(lines) + "\n", end="", flush=True)
    return None


def play_all(server: str, clients: dict[str, list[str]], shard_counts: list[int], only: list[str]) -> bool:
    """The clusters run at the same time, because a scenario mostly waits for timers."""

    def play_on(cluster: Cluster) -> str | None:
        # The first failure ends the series, because it may leave the cluster with a fault.
        for scenario in series[cluster]:
            if failure := play(cluster, clients, scenario):
                return failure
        return None

    plans = [
        (FOR_ALL_CLUSTERS + FOR_SECURE_CLUSTERS * (shards > 1), {"shards": shards, "is_secure": shards > 1})
        for shards in shard_counts
    ]
    plans += [(FOR_THE_EXTRA_CLUSTER, {"has_peer_proxies": True}), (FOR_THE_IDLE_CLUSTER, {})]
    plans += [(FOR_THE_LARGE_CLUSTER, {"size": 5, "shards": 5, "is_secure": True, "has_peer_proxies": True})]
    series: dict[Cluster, list[Scenario]] = {}
    with ExitStack() as cleanup:
        cleanup.callback(release_ports)
        for scenarios, settings in plans:
            if chosen := [scenario for scenario in scenarios if scenario.__name__ in only]:
                series[cleanup.enter_context(closing(Cluster(server, **settings)))] = chosen
        failures = [failure for failure in at_once(play_on, series) if failure]
    # They come last, because the gate shows only the end of a long output.
    for failure in failures:
        print(failure)
    return not failures


def main() -> int:
    known = FOR_ALL_CLUSTERS + FOR_SECURE_CLUSTERS + FOR_THE_EXTRA_CLUSTER + FOR_THE_IDLE_CLUSTER
    known += FOR_THE_LARGE_CLUSTER
    names = [scenario.__name__ for scenario in known]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--server", default=os.environ.get("QUORATE_SERVER"), help="the program quorate-server"
    )
    parser.add_argument("--client", action="append", choices=CLIENTS, help="default: all")
    parser.add_argument("--shards", action="append", type=int, help="default: 1 and 4")
    parser.add_argument(
        "--scenario", action="append", choices=names, help="default: all that can share the machine"
    )
    options = parser.parse_args()
    if not options.server or not os.access(options.server, os.X_OK):
        parser.error("name the program quorate-server with --server or QUORATE_SERVER")
    if not __debug__:
        parser.error("the checks are assertions, so run Python without -O")
    # The nodes must end with this process.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    may_skip = not options.client and not os.environ.get("CI")
    clients = find_drivers(options.client or list(CLIENTS), options.server, may_skip)
    chosen = options.scenario or [each.__name__ for each in known if each not in NEED_AN_IDLE_MACHINE]
    return 0 if play_all(options.server, clients, options.shards or [1, 4], chosen) else 1


if __name__ == "__main__":
    sys.exit(main())
