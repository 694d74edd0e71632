"""What the Python programs share. README.md describes how they talk to run.py."""

import select
import sys

import redis

ROUNDS = 20


def equal(actual, expected):
    assert actual == expected, f"expected {expected!r:.500}, got {actual!r:.500}"


def across_failover(step):
    """Runs rounds before, during and after the failover, and returns their number.

    It repeats a round that the failover has interrupted.
    """
    number, repeats, left = 0, 0, ROUNDS
    while left:
        if select.select([sys.stdin], [], [], 0)[0]:
            left -= 1
        try:
            step(number + 1, repeats)
        except redis.ResponseError as error:
            is_expected = isinstance(error, redis.exceptions.ClusterDownError) or "INDOUBT" in str(error)
            if not is_expected or number < ROUNDS or left < ROUNDS:
                raise
            print("repeated after", error)
            repeats += 1
            continue
        number += 1
        if number == ROUNDS:
            print("kill the leader", flush=True)
    return number
