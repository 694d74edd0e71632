"""The differences that the comparison expects. Each pattern must occur in each of its clients."""

from typing import NamedTuple

from dialects import WITH_PLAIN_STEPS


class Expected(NamedTuple):
    reason: str
    patterns: tuple[str, ...]
    """Each matches a whole line of the report: `PROGRAM: FACT: OLD -> NEW`."""
    clients: tuple[str, ...] = WITH_PLAIN_STEPS


INTENDED: list[Expected] = []
"""Since the newest release. Name the fact and both values, so that an entry hides nothing else."""

FAULTS_OF_0_5_0 = [
    Expected(
        "the handle of a child no longer returns a large result",
        (r"sizes: at first, child2 result: child2 in 2000 bytes -> (JobGoneError|ErrNotFound)",),
    ),
    Expected(
        "progress stays for 400 days after its job",
        tuple(
            rf"{state}_{ending}: after {ending}, lifetime of TOPIC:progress:job: 5 h -> 400 days"
            for state in ("dead", "waiting")
            for ending in ("remove", "PURGE", "QDEL")
        ),
    ),
    Expected(
        "Promise.any of a rejection and a passing error makes a dead letter",
        (r"any_rejection_first: at first, job state: done -> dead",),
        clients=("typescript",),
    ),
]
"""These have broken programs of 0.4.0. They test the comparison itself."""
