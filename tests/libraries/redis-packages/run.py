"""Runs each program through the followers of a new cluster, and kills the leader when it asks."""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from nodes import PATIENCE, Cluster, ReplyError, clean_environment, poll

HERE = Path(__file__).resolve().parent
FLAGS = {"django": ["--store-max-memory=16m", "--store-eviction=lru", "--store-evict-databases=1"]}
SHARDS = {"redisson3": 4}


def programs(built):
    def java(jars: str, *arguments: str) -> list[str]:
        class_path = os.pathsep.join(map(str, [HERE / "java", built / "classes", (built / jars).read_text()]))
        return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", class_path, *arguments]

    return {
        "redisson": java("jars", "RedissonLocks"),
        "redisson3": java("jars-redisson3", "-DlockWatchdogBatchSize=1", "RedissonLocks"),
        "spring": java("jars", "SpringShop"),
        "redsync": [built / "redsync"],
        "rueidislock": [built / "rueidislock"],
        "rails": ["ruby", HERE / "rails_cache.rb"],
        "flask": [sys.executable, "-B", HERE / "flask_cache.py"],
        "django": [sys.executable, "-B", HERE / "django_cache.py"],
    }


def wait_for_writes(nodes):
    def can_write(node):
        with contextlib.suppress(ReplyError):
            # These names reach all shards.
            return node.call("DEL", *range(1000)) == 0
        return False

    poll("the nodes accept writes", lambda: all(map(can_write, nodes)))


def run(command, cluster):
    """Returns the number of calls that the program had to repeat."""
    wait_for_writes(cluster.nodes)
    leader = cluster.leader()
    followers = [node for node in cluster.nodes if node is not leader]
    output = []
    with subprocess.Popen(
        [*command, *(node.address for node in followers)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        bufsize=0,
        env=clean_environment(),
    ) as program:
        limit = threading.Timer(4 * PATIENCE, program.kill)
        limit.start()
        try:
            for line in program.stdout:
                output.append(line.decode(errors="replace"))
                if line == b"kill the leader\n":
                    assert cluster.leader() is leader, "the leader has changed by itself"
                    leader.signal(signal.SIGKILL)
                    wait_for_writes(followers)
                    with contextlib.suppress(BrokenPipeError):
                        program.stdin.write(b"\n")
            assert program.wait() == 0, f"the program has ended with {program.returncode}"
            assert "kill the leader\n" in output
        except BaseException:
            for node in cluster.nodes:
                print(f"--- node {node.number}\n{node.log.read_text()[-2000:]}")
            print("--- the program\n" + "".join(output), flush=True)
            raise
        finally:
            limit.cancel()
            program.kill()
    return sum(line.startswith("repeated after") for line in output)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("built", type=Path, help="the directory of the compiled programs")
    parser.add_argument("server")
    parser.add_argument("names", nargs="*", help="the programs to run; by default all")
    parser.add_argument("--shards", type=int)
    arguments = parser.parse_intermixed_args()
    commands = programs(arguments.built)
    if set(arguments.names) - set(commands):
        parser.error(f"the programs are: {' '.join(commands)}")
    for name in arguments.names or commands:
        start = time.monotonic()
        # A starting JVM can keep a node from the processor.
        flags = ["--min-election-timeout=1s", *FLAGS.get(name, [])]
        shards = arguments.shards or SHARDS.get(name, 1)
        with contextlib.closing(Cluster(arguments.server, *flags, shards=shards)) as cluster:
            repeats = run(commands[name], cluster)
        print(f"{name}: passed in {time.monotonic() - start:.0f} s; repeated calls: {repeats}", flush=True)


if __name__ == "__main__":
    main()
