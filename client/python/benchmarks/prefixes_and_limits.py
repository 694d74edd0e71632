"""Measures the client's CPU for `rate_limit`, and for one change among 5,000 followed keys.

    python3 benchmarks/prefixes_and_limits.py ../../target/release/quorate-server

One blocking client calls one node. Each figure is the median of five rounds of 300 calls.
"""

import argparse
import contextlib
import itertools
import os
import time
from collections.abc import Callable
from statistics import median

from servers import start_cluster

import quorate

KEYS, CALLS, ROUNDS = 5000, 300, 5


def _measure(what: str, call: Callable[[], object], before: Callable[[], object] = lambda: None) -> None:
    def cpu_seconds() -> float:
        before()
        begun_at = time.process_time()
        call()
        return time.process_time() - begun_at

    seconds = median(sum(cpu_seconds() for _ in range(CALLS)) / CALLS for _ in range(ROUNDS))
    print(f"{what:28}{seconds * 1e6:7.0f} µs")


def main() -> None:
    """Prints one line for each kind of call."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("server", help="the program quorate-server")
    server = parser.parse_args().server
    with contextlib.ExitStack() as stack:
        q = stack.enter_context(
            quorate.connect(f"quorate://{start_cluster(stack, server, 1).nodes[0].address}")
        )
        _measure("increment", lambda: q.increment("count"))
        _measure("rate_limit, allowed", lambda: q.rate_limit("wide", 10**6, per=3600))
        _measure("rate_limit, refused", lambda: q.rate_limit("narrow", 1, per=3600))

        names = [f"config/{os.urandom(8).hex()}" for _ in range(KEYS)]
        q.set_many(dict.fromkeys(names, bytes(100)))
        views, turns = q.follow_prefix("config/"), itertools.cycle(names)
        next(views)

        def replace_key() -> None:
            q.call("RENAME", names.pop(), new := f"config/{os.urandom(8).hex()}")
            names.insert(0, new)

        _measure("a view after a new value", lambda: next(views), lambda: q.set(next(turns), os.urandom(100)))
        _measure("a view after a new name", lambda: next(views), replace_key)


if __name__ == "__main__":
    main()
