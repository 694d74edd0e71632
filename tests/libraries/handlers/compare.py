#!/usr/bin/env python3
"""Compares what handlers do with the libraries of a release and the present ones. See README.md."""

import argparse
import os
import re
import signal
import sys
import textwrap
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.append(str(Path(__file__).resolve().parents[1] / "scenarios"))

from dialects import WITH_PLAIN_STEPS, Dialect
from differences import FAULTS_OF_0_5_0, INTENDED
from libraries import Library, libraries_of
from model import predict
from nodes import release_ports
from observe import Facts, observe
from run import parse_seeds
from shrink import size_of
from trials import Trial, fixed_trials, generated_trials

_GATE_SEEDS = range(1, 13)
_TRIALS_PER_NODE = 50
_RUNS_MAX = 3
_UNDECIDED_SHARE_MAX = 0.2
_PROGRAMS_SHOWN_MAX = 3


def observe_both(
    server: str, commands: list[list[str]], dialect: Dialect, trials: Mapping[str, Trial]
) -> Iterator[tuple[str, Facts, Facts]]:
    """Runs the old and the new command at the same time, each on a node of its own."""
    for at in range(0, len(trials), _TRIALS_PER_NODE):
        chosen = dict(list(trials.items())[at : at + _TRIALS_PER_NODE])
        with ThreadPoolExecutor() as threads:
            runs = [threads.submit(observe, server, command, dialect, chosen) for command in commands]
        release_ports()
        old, new = (run.result() for run in runs)
        yield from ((name, old[name], new[name]) for name in old if name in new)


def differences(name: str, old: Facts, new: Facts) -> list[str]:
    """A run that did not come to its end equals no other."""
    if "fault" in old or "fault" in new:
        facts = ["fault"]
    else:
        facts = [fact for fact in old | new if old.get(fact) != new.get(fact)]
    return [f"{name}: {fact}: {old.get(fact) or 'none'} -> {new.get(fact) or 'none'}" for fact in facts]


def unintended(intended: list[str], lines: list[str]) -> list[str]:
    return [line for line in lines if not any(re.fullmatch(pattern, line) for pattern in intended)]


def compare(
    server: str, old: Library, new: Library, intended: list[str], trials: Mapping[str, Trial]
) -> tuple[dict[str, list[str]], list[str]]:
    """Returns the differences of each trial that is decided, and a line for each other trial.

    A trial runs until it has no unintended difference. It is decided if its runs agree on that.
    """
    runs: dict[str, list[list[str]]] = {name: [] for name in trials}
    sources = {name: new.render(name, trial.program) for name, trial in trials.items()}
    with TemporaryDirectory() as for_old, TemporaryDirectory() as for_new:
        commands = [old.build(sources, Path(for_old)), new.build(sources, Path(for_new))]
        pending = dict(trials)
        for _ in range(_RUNS_MAX):
            for name, before, after in observe_both(server, commands, new.dialect, dict(pending)):
                runs[name].append(differences(name, before, after))
                if not unintended(intended, runs[name][-1]):
                    del pending[name]
    decided, undecided = {}, []
    for name, own in runs.items():
        failed = [lines for run in own if (lines := unintended(intended, run))]
        if not own:
            undecided.append(f"{name}: its timers came in another order")
        elif 0 < len(failed) < _RUNS_MAX:
            undecided.append(f"{failed[0][0]} (in {len(failed)} of {len(own)} runs)")
        else:
            decided[name] = own[0]
    return decided, undecided


def check_library(server: str, old: Library, new: Library, intended: list[str], seeds: list[int]) -> bool:
    begun_at = time.monotonic()
    generated = generated_trials(seeds, new.dialect)
    without_race = {name: it for name, it in generated.items() if predict(it.program, new.dialect)}
    trials = fixed_trials(new.dialect) | without_race
    decided, undecided = compare(server, old, new, intended, trials)

    found = [line for lines in decided.values() for line in lines]
    faults = unintended(intended, found)
    for pattern in intended:
        if not any(re.fullmatch(pattern, line) for line in found):
            faults.append(f"differences.py lists a difference that does not occur: {pattern}")
    if len(undecided) > _UNDECIDED_SHARE_MAX * len(trials):
        faults.append("too many programs are undecided")

    different = [name for name, lines in decided.items() if unintended(intended, lines)]
    equal = sum(not lines for lines in decided.values())
    print(
        f"{new.name:12}{'FAILED' if faults else 'ok'} {time.monotonic() - begun_at:5.1f} s  "
        f"{equal} equal, {len(decided) - equal - len(different)} as intended, {len(different)} different; "
        f"not compared: {len(generated) - len(without_race)} with a race, {len(undecided)} undecided"
    )
    for line in faults + [f"undecided: {line}" for line in undecided]:
        print(f"    {line}")
    for name in sorted(different, key=lambda name: size_of(trials[name].program))[:_PROGRAMS_SHOWN_MAX]:
        print(textwrap.indent(f"\n{new.render(name, trials[name].program)}".expandtabs(4), " " * 8))
    return not faults


def check_known_faults(server: str, old: Library, new: Library, intended: list[str]) -> bool:
    """The comparison must report each of them, so no intended difference may hide one either."""
    decided, _ = compare(server, old, new, intended, fixed_trials(new.dialect))
    reported = [line for lines in decided.values() for line in unintended(intended, lines)]
    is_ok = True
    for entry in (entry for entry in FAULTS_OF_0_5_0 if new.name in entry.clients):
        print(f"{new.name:12}{entry.reason}")
        for pattern in entry.patterns:
            line = next((line for line in reported if re.fullmatch(pattern, line)), None)
            print(f"    found {line}" if line else f"    FAILED to find {pattern}")
            is_ok &= line is not None
    return is_ok


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--server", default=os.environ.get("QUORATE_SERVER"), help="the program quorate-server")
    add("--release", type=Path, required=True, help="the directory that .ci/released-libraries prints")
    add("--checkout", type=Path, default=Path(__file__).resolve().parents[3], help="has the newer libraries")
    add("--client", action="append", choices=WITH_PLAIN_STEPS, help="default: all")
    add("--seeds", type=parse_seeds, default=_GATE_SEEDS, help="such as 17 or 1..1000; default: a few")
    add("--exact", action="store_true", help="intend no difference, as after a refactoring")
    add("--known-faults", action="store_true", help="test the comparison, given 0.4.0 and 0.5.0")
    options = parser.parse_args()
    if not (options.server and os.access(options.server, os.X_OK)):
        parser.error("name the program quorate-server with --server or QUORATE_SERVER")
    if sys.version_info < (3, 11):
        parser.error("the programs use task groups, so run Python 3.11 or later")
    for directory in (options.release, options.checkout):
        if not (directory / "client" / "python" / "quorate").is_dir():
            parser.error(f"{directory} does not have the libraries of Quorate")
        for name, library in libraries_of(directory).items():
            if name in (options.client or WITH_PLAIN_STEPS) and (missing := library.missing()):
                parser.error(f"{missing} is missing; {library.advice}, or choose others with --client")
    return options


def main() -> int:
    options = parse_options()
    # The nodes must end with this process.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    old, new = libraries_of(options.release.resolve()), libraries_of(options.checkout.resolve())
    is_ok = True
    for name in options.client or WITH_PLAIN_STEPS:
        entries = [] if options.exact else [entry for entry in INTENDED if name in entry.clients]
        intended = [pattern for entry in entries for pattern in entry.patterns]
        if options.known_faults:
            is_ok &= check_known_faults(options.server, old[name], new[name], intended)
        else:
            is_ok &= check_library(options.server, old[name], new[name], intended, options.seeds)
        sys.stdout.flush()
    return 0 if is_ok else 1


if __name__ == "__main__":
    sys.exit(main())
