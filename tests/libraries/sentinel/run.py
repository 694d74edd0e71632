"""Takes clients that use Sentinels through the faults of their first node."""

import argparse
import contextlib
import secrets
import sys
import time
import traceback
from pathlib import Path

import benchmark
import programs
from applications import Application, Applications
from faults import FAULTS, choose_master
from nodes import Cluster, release_ports
from oauth2_proxy import Logins
from partition import PeerProxy
from sentinels import MASTER, Settings, named_node
from workload import Counter, CounterAndLocks

NAMES = [*programs.NAMES, "oauth2-proxy"]
# Version 5 has neither TLS nor logins for Sentinels.
ONLY_PLAIN = ["phpredis"]
# As `quorate user add --prefix` gives them.
COMMAND_RIGHTS = ["+@all", "-@admin", "-@dangerous", "+info", "+keys"]
PREFIXES = {
    "redisson": ["shop:", "redisson_lock__channel:{shop:", "redisson_unlock_latch:{shop:"],
    "oauth2-proxy": ["_oauth2_proxy-"],
}


def prepare(name: str, cluster: Cluster) -> Settings:
    sentinels = [node.address for node in cluster.nodes]
    if not cluster.ca_file:
        return Settings(sentinels)
    password = secrets.token_hex(16)
    patterns = [f"{kind}{prefix}*" for prefix in PREFIXES.get(name, ["shop:"]) for kind in "~&"]
    cluster.call("ACL", "SETUSER", name, "on", f">{password}", *patterns, *COMMAND_RIGHTS)
    if name == "oauth2-proxy":
        # It has no setting for the name of the Sentinels' user.
        cluster.call("ACL", "SETUSER", "default", "on", f">{password}")
    return Settings(sentinels, cluster.ca_file, name, password)


def application(name: str, built: Path, cluster: Cluster, counter: Counter) -> Application:
    settings = prepare(name, cluster)
    log = cluster.directory / f"{name}.log"
    if name == "oauth2-proxy":
        return Application(name, Logins(settings, log), log)
    command = programs.command_of(name, built)
    workload = CounterAndLocks(name, lambda: programs.Program(command, settings, log), counter)
    return Application(name, workload, log)


def run_faults(cluster: Cluster, applications: Applications, faults: list[str]) -> None:
    applications.start_instances()
    for fault in faults:
        print(f"  {fault}", flush=True)
        start = time.monotonic()
        FAULTS[fault](cluster, applications)
        cluster.wait_until_ready()
        named_node(cluster.nodes)
        applications.wait_for_progress()
        print(f"    {applications.describe_gaps(start)}", flush=True)
    applications.finish()


def failures_of(names: list[str], arguments: argparse.Namespace, is_secure: bool) -> list[str]:
    cluster = Cluster(
        arguments.server,
        f"--sentinel-master={MASTER}",
        *(["--sentinel-fail-fast=off"] if arguments.without_fail_fast else []),
        is_secure=is_secure,
        has_peer_proxies=True,
        make_proxy=PeerProxy,
    )
    with contextlib.closing(cluster):
        try:
            choose_master(cluster, is_first=True)
            counter = Counter()
            applications = Applications(
                [application(name, arguments.built, cluster, counter) for name in names]
            )
            with contextlib.closing(applications):
                run_faults(cluster, applications, arguments.fault or list(FAULTS))
            failed = applications.failed
        except Exception:
            print(traceback.format_exc())
            failed = ["the cluster"]
        if failed:
            for node in cluster.nodes:
                print(f"--- {node.log.name}\n{node.log.read_text(errors='replace')[-2000:]}")
    release_ports()
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("built", type=Path, help="the directory of the compiled programs")
    parser.add_argument("server")
    parser.add_argument("names", nargs="*", help="the programs to run; by default all")
    parser.add_argument("--only", choices=["plain", "secure"], help="secure means TLS and a user")
    parser.add_argument("--fault", action="append", choices=FAULTS, help="by default all")
    parser.add_argument("--without-fail-fast", action="store_true", help="some clients then fail")
    parser.add_argument("--benchmark", choices=["quorate", "redis"], help="measure kills of this server")
    parser.add_argument("--kills", type=int, default=10, help="for each row of the benchmark")
    arguments = parser.parse_intermixed_args()
    known_names = programs.NAMES if arguments.benchmark else NAMES
    names = arguments.names or known_names
    if set(names) - set(known_names):
        parser.error(f"the programs are: {' '.join(known_names)}")
    if arguments.benchmark:
        rows = benchmark.redis_rows() if arguments.benchmark == "redis" else benchmark.rows(arguments.server)
        benchmark.run(names, arguments.built, rows, arguments.kills)
        return
    failures = []
    for mode in [arguments.only] if arguments.only else ["plain", "secure"]:
        is_secure = mode == "secure"
        chosen = [name for name in names if not is_secure or name not in ONLY_PLAIN]
        print(f"{mode}: {', '.join(chosen) or 'skipped'}", flush=True)
        if chosen:
            failures += [f"{name}, {mode}" for name in failures_of(chosen, arguments, is_secure)]
    if failures:
        sys.exit(f"failed: {'; '.join(failures)}")


if __name__ == "__main__":
    main()
