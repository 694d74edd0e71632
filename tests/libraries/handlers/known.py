"""Programs that have found a fault, or test a rule. Those of seeds change with the generator."""

from dialects import Dialect
from program import (
    Around,
    CancelLater,
    Children,
    Hang,
    Poll,
    Program,
    Raise,
    Sleep,
    Stall,
    Step,
    Together,
    Try,
    Wait,
    Write,
    walk,
)

_UNDO = (Step("cancel_flight", (Write("write3"),)),)
_HOTEL = Step("hotel", (Write("write2"), Stall()))
_PROGRAMS = {
    "poll_with_a_sleep": Program((Poll((Step("step1"), Sleep("sleep2")), "all"),)),
    "poll_with_a_failure": Program((Poll((Step("step1", (Raise("error2", is_once=True),)),)),)),
    "wait_against_sleep": Program((Together("first", ((Wait("never1"),), (Sleep("sleep2"),))),)),
    "two_waits": Program((Together("all", ((Wait("never1"),), (Wait("never2"),))),)),
    "timeout_around_step": Program(
        (Step("flight", (Write("write1"),)), Try((Around("short_timeout", (_HOTEL,)),), "failures", _UNDO))
    ),
    "all_results": Program((Children(("child1", "child2", "child3"), reads="all"),)),
    "late_cancellation": Program((CancelLater(),)),
    "cancelled_spawn": Program((Around("cancelled", (Children(("child1",)),)),)),
    "caught_rejection": Program((Try((Step("step1", (Raise("error2", "reject"),)),), "failures", _UNDO),)),
    "revived_child": Program((Step("step1", (Write("write2"),)), Children(("child3", "bad4")))),
    "undone_child": Program((Try((Children(("bad1",)),), "failures", _UNDO), Children(("bad2",)))),
    "cancelled_family": Program((Children(("child1", "endless2")),)),
    "time_limit": Program((Step("step1", (Write("write2"), Hang())),), has_time_limit=True),
    "sigterm": Program((Step("step1", (Write("write2"),)), Write("write3"), Hang())),
}


def known_programs(dialect: Dialect) -> dict[str, Program]:
    def can_write(program: Program) -> bool:
        return not any(
            (isinstance(it, Around) and it.form not in dialect.wrappers)
            or (isinstance(it, CancelLater) and not dialect.has_tasks)
            for it in walk(program.body)
        )

    return {name: program for name, program in _PROGRAMS.items() if can_write(program)}
