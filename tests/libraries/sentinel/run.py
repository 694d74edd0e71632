"""Takes clients that use Sentinels through a partition, a kill and a rolling restart."""

import argparse
import contextlib
import secrets
import signal
import sys
import time
import traceback
from pathlib import Path

import benchmark
import programs
from nodes import PATIENCE, Cluster, Node, ReplyError, in_thread, poll, release_ports
from oauth2_proxy import Logins
from partition import PeerProxy, cut_off
from sentinels import MASTER, Settings, addresses, named_node
from workload import CounterAndLocks, Loop

NAMES = [*programs.NAMES, "oauth2-proxy"]
# As `quorate user add --prefix` gives them.
COMMAND_RIGHTS = ["+@all", "-@admin", "-@dangerous", "+info", "+keys"]
PREFIXES = {
    "redisson": ["shop:", "redisson_lock__channel:{shop:", "redisson_unlock_latch:{shop:"],
    "oauth2-proxy": ["_oauth2_proxy-"],
}


def prepare(name: str, cluster: Cluster) -> Settings:
    sentinels = addresses(cluster.nodes, first=named_node(cluster.nodes))
    if not cluster.ca_file:
        return Settings(sentinels)
    password = secrets.token_hex(16)
    patterns = [f"{kind}{prefix}*" for prefix in PREFIXES.get(name, ["shop:"]) for kind in "~&"]
    cluster.call("ACL", "SETUSER", "shop", "on", f">{password}", *patterns, *COMMAND_RIGHTS)
    if name == "oauth2-proxy":
        # It has no setting for the name of the Sentinels' user.
        cluster.call("ACL", "SETUSER", "default", "on", f">{password}")
    return Settings(sentinels, cluster.ca_file, "shop", password)


def accepts_login(node: Node) -> bool:
    """A node that is cut off trusts its copy of the users only for some seconds."""
    with contextlib.suppress(OSError, ReplyError):
        return node.call(*node.login) == "OK"
    return False


class Trial:
    """One application on one cluster. A failed node returns only when all instances write again."""

    def __init__(self, cluster: Cluster, application: CounterAndLocks | Logins) -> None:
        self._cluster = cluster
        self._application = application
        self._loops: list[Loop] = []

    def run(self) -> None:
        self._start_instance()
        for fault in (self.partition, self.kill, self.rolling_restart):
            loops = list(self._loops)
            start = time.monotonic()
            fault()
            self._cluster.wait_until_ready()
            named_node(self._cluster.nodes)
            self._wait_for_progress()
            gap = max(loop.longest_gap_seconds(start) for loop in loops)
            print(f"  {fault.__name__}: longest gap {gap:.2f} s", flush=True)
        for loop in self._loops:
            loop.finish()
        in_thread(self._application.check_at_end).result(PATIENCE)
        print(f"  rounds with an error: {sum(loop.errors for loop in self._loops)}")

    def partition(self) -> None:
        node = named_node(self._cluster.nodes)
        with cut_off(self._cluster, node):
            poll("the node notices that it is cut off", lambda: not node.is_ready())
            named_node([other for other in self._cluster.nodes if other is not node])
            self._wait_for_progress()
            if self._cluster.ca_file:
                poll("the node refuses logins", lambda: not accepts_login(node))
            # Some clients are stricter at their start than when they reconnect.
            self._start_instance()

    def kill(self) -> None:
        node = named_node(self._cluster.nodes)
        node.signal(signal.SIGKILL)
        self._wait_for_progress()
        node.start()

    def rolling_restart(self) -> None:
        """Like an operator, this waits only for the nodes, and not for the application."""
        for node in self._cluster.nodes:
            node.signal(signal.SIGTERM)
            node.start()
            self._cluster.wait_until_ready()

    def _start_instance(self) -> None:
        self._loops.append(self._application.start_instance())
        self._wait_for_progress()

    def _wait_for_progress(self) -> None:
        for loop in self._loops:
            loop.wait_for_progress()

    def close(self) -> None:
        for loop in self._loops:
            loop.cancel()
        self._application.close()


def passes(name: str, built: Path, server: str, is_secure: bool) -> bool:
    cluster = Cluster(
        server,
        f"--sentinel-master={MASTER}",
        is_secure=is_secure,
        has_peer_proxies=True,
        make_proxy=PeerProxy,
    )
    try:
        settings = prepare(name, cluster)
        log = cluster.directory / "program.log"
        if name == "oauth2-proxy":
            application = Logins(settings, log)
        else:
            application = CounterAndLocks(programs.command_of(name, built), settings, log)
        with contextlib.closing(Trial(cluster, application)) as trial:
            trial.run()
        return True
    except Exception:
        for log in sorted(cluster.directory.glob("*.log")):
            print(f"--- {log.name}\n{log.read_text(errors='replace')[-2000:]}")
        print(traceback.format_exc())
        return False
    finally:
        cluster.close()
        release_ports()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("built", type=Path, help="the directory of the compiled programs")
    parser.add_argument("server")
    parser.add_argument("names", nargs="*", help="the programs to run; by default all")
    parser.add_argument("--only", choices=["plain", "secure"], help="secure means TLS and a user")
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
    for name in names:
        for mode in [arguments.only] if arguments.only else ["plain", "secure"]:
            print(f"{name}, {mode}", flush=True)
            start = time.monotonic()
            if passes(name, arguments.built, arguments.server, is_secure=mode == "secure"):
                print(f"  passed in {time.monotonic() - start:.0f} s", flush=True)
            else:
                failures.append(f"{name}, {mode}")
    if failures:
        sys.exit(f"failed: {'; '.join(failures)}")


if __name__ == "__main__":
    main()
