"""The programs that run on two versions of a library, and how their jobs are ended afterwards."""

import random
from collections.abc import Iterable
from dataclasses import replace
from typing import Literal, NamedTuple, get_args

from dialects import Dialect
from generate import generate
from known import known_programs
from program import Around, Children, Hang, Program, Progress, Raise, Sleep, Step, Together, Try, Wait

Ending = Literal["cancel", "remove", "PURGE", "QDEL"]


class Trial(NamedTuple):
    program: Program
    ending: Ending = "remove"


def fixed_trials(dialect: Dialect) -> dict[str, Trial]:
    """These have no race, also where the model predicts nothing."""
    progress, rejection = Progress(1), Raise("error1", "reject")
    trials = {
        "sizes": Trial(Program((Children(("child1", "child2", "child3", "child4", "child5")),))),
        "rising_progress": Trial(Program((progress, Sleep("sleep1"), Progress(2)))),
        "dead_without_result": Trial(Program((progress, rejection), wants_result=False)),
        "stopped": Trial(Program((progress, Hang()))),
    }
    for ending in get_args(Ending):
        trials[f"dead_{ending}"] = Trial(Program((progress, rejection)), ending)
        trials[f"waiting_{ending}"] = Trial(Program((progress, Wait("never1"))), ending)
        trials[f"family_{ending}"] = Trial(Program((Children(("bad1", "child2", "endless3")),)), ending)
    if dialect.has_contexts:
        booking = Around("cancelled", (Try((Step("hotel"),), "failures", (Step("undo"),)),))
        trials["undo_in_ended_context"] = Trial(Program((Step("flight"), booking), max_failures=1))
    if "any" in dialect.combinators:
        passing = Raise("error2", is_once=True)
        pairs = {
            "any_rejection_first": (rejection, passing),
            "any_rejection_last": (passing, rejection),
            "any_two_rejections": (rejection, Raise("error2", "reject")),
        }
        for name, (first, second) in pairs.items():
            trials[name] = Trial(Program((Together("any", ((first,), (second,))),)))
    return trials


def generated_trials(seeds: Iterable[int], dialect: Dialect) -> dict[str, Trial]:
    """Returns the known programs and those of the seeds. Some of them have races."""
    programs = known_programs(dialect) | {f"seed_{seed}": generate(seed, dialect) for seed in seeds}
    return {name: _trial_of(program, random.Random(name)) for name, program in programs.items()}


def _trial_of(program: Program, source: random.Random) -> Trial:
    body = list(program.body)
    # Few generated programs have progress.
    if source.random() < 0.7:
        body.insert(source.randrange(len(body)), Progress(0))
    # An interruption would hit the other programs of the process at a random point.
    return Trial(replace(program, body=tuple(body), is_interrupted=False), source.choice(get_args(Ending)))
