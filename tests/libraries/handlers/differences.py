"""The differences that the comparison expects. Each pattern must occur in each of its clients."""

from typing import NamedTuple

from dialects import WITH_PLAIN_STEPS


class Expected(NamedTuple):
    reason: str
    patterns: tuple[str, ...]
    """Each matches a whole line of the report: `PROGRAM: FACT: OLD -> NEW`."""
    clients: tuple[str, ...] = WITH_PLAIN_STEPS


_ANY_TIME = r"(at first|after \w+)"
_LARGE = r"child\d+ in (1018|2000|70000) bytes"

INTENDED: list[Expected] = [
    Expected(
        "a child's result above 1 KiB is a key again, which programs of 0.4.0 read",
        (
            rf"\w+: {_ANY_TIME}, child\S+ state: gone -> done",
            rf"\w+: {_ANY_TIME}, child\S+ result: (JobGoneError|ErrNotFound) -> {_LARGE}",
            rf'\w+: {_ANY_TIME}, value of TOPIC:children:result:child\S+: none -> json:"{_LARGE}"',
            rf"\w+: {_ANY_TIME}, lifetime of TOPIC:children:result:child\S+: none -> 1 h",
        ),
    ),
    Expected(
        "progress does not expire while its job exists",
        (rf"\w+: {_ANY_TIME}, lifetime of \S+:progress:\S+ beside its job: (1 h|5 h|400 days) -> unlimited",),
    ),
    Expected(
        "progress lasts for result_ttl after any end of its job",
        (
            r"\w+: after (remove|PURGE|QDEL), lifetime of TOPIC:progress:job: 400 days -> 5 h",
            r"\w+: after \w+, lifetime of TOPIC:children:progress:(bad|endless)\S+: 400 days -> 1 h",
        ),
    ),
    Expected(
        "an AggregateError rejects only if all its errors do, so this job runs again, as in 0.4.0",
        (
            r"any_rejection_first: (reason: error1 -> none|failures: 1 -> 0|history: dead -> failed done)",
            rf"any_rejection_first: {_ANY_TIME}, job (state|result): \w+ -> done",
            rf'any_rejection_first: {_ANY_TIME}, \w+ of TOPIC:result:job: none -> (json:"done"|5 h)',
            r"any_rejection_first: replies to remove: 1 -> 0",
        ),
        clients=("typescript",),
    ),
    Expected(
        "the reason also says why an undo has not run",
        (r"\w+: reason: (.+) -> \1; the step has not run, because its context had ended\. .+",),
        clients=("go",),
    ),
]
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
