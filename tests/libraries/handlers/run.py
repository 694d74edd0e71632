#!/usr/bin/env python3
"""Runs generated handlers with the client libraries, on real nodes. See README.md."""

import argparse
import os
import re
import signal
import sys
import tempfile
import textwrap
import time
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "scenarios"))

from batch import run_programs
from bugs import BUGS
from case import TIME_LIMIT_MS, Case
from checks import faults_of, prediction_for
from dialects import DIALECTS, WITH_PLAIN_STEPS
from generate import generate
from known import known_programs
from libraries import Library, libraries_of, rust_library
from nodes import Cluster
from ownership import compiles
from program import Program
from shrink import shrink, size_of
from tasks import KNOWN_TASKS, as_task

_CHECKOUT = Path(__file__).resolve().parents[3]
_GATE_SEEDS = range(1, 81)
_SEEDS_PER_TASK = 5
_EVENTS_SHOWN_MAX = 25


def try_programs(cluster: Cluster, library: Library, programs: Mapping[str, Program]) -> list[Case]:
    """Returns the cases in the order of the programs."""
    write = library.encode or library.render
    sources = {name: write(name, program) for name, program in programs.items()}
    with tempfile.TemporaryDirectory(prefix="quorate-handlers-") as directory:
        command = library.build(sources, Path(directory))
        cases = {case.handler: case for case in run_programs(cluster, command, programs)}
    return [cases[name] for name in programs]


def shortest(cluster: Cluster, library: Library, case: Case, kind: str) -> Case:
    failing = {case.program: case}

    def first_failing(programs: Sequence[Program]) -> Program | None:
        named = {f"{case.handler}_shrunk_{at}": program for at, program in enumerate(programs)}
        for tried in try_programs(cluster, library, named):
            if any(fault.kind == kind for fault in faults_of(tried, library.dialect)):
                failing[tried.program] = tried
                return tried.program
        return None

    return failing[shrink(case.program, library.dialect, first_failing)]


def describe(library: Library, case: Case) -> str:
    program = case.program
    settings = {
        f"max_failures {program.max_failures}, concurrency {program.concurrency}": True,
        f"a time limit of {TIME_LIMIT_MS} ms": program.has_time_limit,
        "a lock that is busy at first": program.is_lock_busy,
        "the worker of a task": program.is_task,
        "an app": program.in_app,
        "no result": not program.wants_result,
    }
    lines = [f"With {', '.join(text for text, applies in settings.items() if applies)}:", ""]
    lines.append(textwrap.indent(library.render(case.handler, program).expandtabs(4), "    "))
    later = case.sequel.events if case.sequel else []
    for event in case.events[:_EVENTS_SHOWN_MAX] + later[:_EVENTS_SHOWN_MAX]:
        attempt = f"attempt {event.attempt} " if event.attempt else ""
        lines.append(f"| {attempt}{event.event} {event.text.partition(chr(10))[0]}")
    lines += [
        f"{fault.kind}: {fault.details}".removesuffix(": ") for fault in faults_of(case, library.dialect)
    ]
    return textwrap.indent("\n".join(lines), "    ")


def check_library(cluster: Cluster, library: Library, programs: Mapping[str, Program], shrinks: bool) -> bool:
    begun_at = time.monotonic()
    cases = try_programs(cluster, library, programs)
    by_kind: defaultdict[str, list[Case]] = defaultdict(list)
    for case in cases:
        if faults := faults_of(case, library.dialect):
            by_kind[faults[0].kind].append(case)
    states = Counter(case.final.state if case.next_id else "stopped" for case in cases if not case.fault)
    predicted = sum(prediction_for(case, library.dialect) is not None for case in cases)
    verdict = f"{sum(map(len, by_kind.values()))} FAILED" if by_kind else "ok"
    ends = ", ".join(f"{count} {state}" for state, count in states.most_common())
    retries = [case.sequel for case in cases if case.sequel and case.sequel.verb == "retry"]
    predicted_retries = sum(prediction_for(retry, library.dialect) is not None for retry in retries)
    summary = f"{len(cases)} programs ({predicted} predicted): {ends}; "
    summary += f"{len(retries)} retries ({predicted_retries} predicted)"
    print(f"{library.name:12}{verdict} {time.monotonic() - begun_at:5.1f} s  {summary}", flush=True)
    for kind, failed in by_kind.items():
        print(
            f"\n{library.name}: {kind} ({len(failed)}): {' '.join(it.handler for it in failed)}", flush=True
        )
        example = min(failed, key=lambda case: size_of(case.program))
        print(
            describe(library, shortest(cluster, library, example, kind) if shrinks else example), flush=True
        )
    return not by_kind


def check_bugs(cluster: Cluster, library: Library) -> bool:
    """The checks must find each deliberate bug, and blame only its program."""
    is_ok = True
    for bug, (program, kind) in BUGS.items():
        os.environ["DELIBERATE_BUG"] = bug
        cases = try_programs(cluster, library, {"guilty": program, "innocent": Program(())})
        guilty, innocent = ([fault.kind for fault in faults_of(case, library.dialect)] for case in cases)
        is_found = kind in guilty and not innocent
        print(
            f"{bug:28}{'found' if is_found else f'FAILED with {guilty} and {innocent}'}: {kind}", flush=True
        )
        is_ok &= is_found
    return is_ok


def programs_for(library: Library, seeds: list[int] | None) -> dict[str, Program]:
    programs = {} if seeds else known_programs(library.dialect) | KNOWN_TASKS
    for seed in seeds or _GATE_SEEDS:
        programs[f"seed_{seed}"] = program = generate(seed, library.dialect)
        if seed % _SEEDS_PER_TASK == 0:
            programs[f"task_{seed}"] = as_task(program, seed)
    programs |= {f"app_{name}": replace(it, in_app=True) for name, it in programs.items() if it.is_task}
    if library.dialect.has_ownership:
        programs = {name: it for name, it in programs.items() if compiles(it.body)}
    if library.name not in WITH_PLAIN_STEPS:
        programs = {name: replace(it, is_task=True, wants_result=True) for name, it in programs.items()}
    return programs


def parse_seeds(text: str) -> list[int]:
    ranges = [re.fullmatch(r"(\d+)(?:\.\.(\d+))?", part) for part in text.split(",")]
    bounds = [(int(found[1]), int(found[2] or found[1])) for found in ranges if found]
    if len(bounds) < len(ranges) or any(first > last for first, last in bounds):
        raise argparse.ArgumentTypeError("give seeds such as 17, 1..1000 or 3,8..12")
    return [seed for first, last in bounds for seed in range(first, last + 1)]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--server", default=os.environ.get("QUORATE_SERVER"), help="the program quorate-server")
    add("--client", action="append", choices=DIALECTS, help="default: all")
    add("--seeds", type=parse_seeds, help="such as 17 or 1..1000; default: a few, and the known programs")
    add("--nodes", type=int, choices=(1, 3, 5), default=1, help="default: 1")
    add("--checkout", type=Path, default=_CHECKOUT, help="has the libraries to test")
    add("--no-shrink", action="store_true", help="show a failing program as it was generated")
    add("--bugs", action="store_true", help="test the checks, with deliberate bugs in the Python library")
    add("--print", action="store_true", help="only print the programs")
    options = parser.parse_args()
    if not options.print and not (options.server and os.access(options.server, os.X_OK)):
        parser.error("name the program quorate-server with --server or QUORATE_SERVER")
    if not (options.checkout / "client" / "python" / "quorate").is_dir():
        parser.error(f"{options.checkout} is no checkout of Quorate")
    if "rust" in (options.client or ()) and options.checkout.resolve() != _CHECKOUT:
        parser.error("--checkout cannot change the library of Rust; build its handler-worker beside --server")
    return options


def main() -> int:
    options = parse_options()
    # The nodes must end with this process.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    libraries, is_ok = libraries_of(options.checkout.resolve()), True
    if options.checkout.resolve() == _CHECKOUT:
        libraries["rust"] = rust_library(Path(options.server or "").absolute().parent / "handler-worker")
    if options.bugs:
        with closing(Cluster(options.server, size=options.nodes)) as cluster:
            return 0 if check_bugs(cluster, libraries["asyncio"]) else 1
    for library in map(libraries.__getitem__, options.client or libraries):
        programs = programs_for(library, options.seeds)
        if options.print:
            print("\n".join(library.render(name, program) for name, program in programs.items()))
        elif missing := library.missing():
            print(f"skipped: the client {library.name}, because {missing} is missing; {library.advice}")
            is_ok &= not (options.client or os.environ.get("CI"))
        else:
            with closing(Cluster(options.server, size=options.nodes)) as cluster:
                is_ok &= check_library(cluster, library, programs, not options.no_shrink)
    return 0 if is_ok else 1


if __name__ == "__main__":
    sys.exit(main())
