"""Runs many programs in one process, each with a topic and a worker of its own.

Time is counted in ticks: jobs that pass through the same node and process, one after the other. A
busy machine slows them as much as the programs, so it makes no program look stuck.
"""

import contextlib
import itertools
import json
import time
from collections import Counter
from collections.abc import Iterator, Mapping

from case import Case, Fault, Sequel, topic_of
from nodes import Cluster
from program import Program
from worker_process import BrokenWorkerError, Event, WorkerProcess

_PROGRAMS_PER_PROCESS = 50
_PROGRAMS_AT_ONCE = 12
_TICK_SECONDS_MIN = 0.02
_STUCK_AFTER_TICKS = 250
_DELIVERIES_MAX = 100
_numbers = itertools.count(1)


def run_programs(cluster: Cluster, command: list[str], programs: Mapping[str, Program]) -> Iterator[Case]:
    """Yields one case for each program. After a fault of a process, the others get a new one."""
    waiting = list(programs)
    while waiting:
        batch = _Batch(cluster, [Case(name, programs[name]) for name in waiting[:_PROGRAMS_PER_PROCESS]])
        fault = batch.run(command)
        ended = _trace(fault, batch, cluster, command) if fault else batch.cases
        waiting = [name for name in waiting if all(case.handler != name for case in ended)]
        _run_sequels(cluster, command, [case for case in ended if not case.sequel])
        yield from ended


def _run_sequels(cluster: Cluster, command: list[str], cases: list[Case]) -> None:
    batch = _Batch(cluster, [sequel for case in cases if (sequel := case.plan_sequel())])
    if fault := batch.run(command):
        for case in batch.cases:
            case.fault = fault


def _trace(fault: Fault, batch: _Batch, cluster: Cluster, command: list[str]) -> list[Case]:
    """Finds the program that has broken a process. Returns the cases that need not run again."""
    begun = [case for case in batch.cases if case.id]
    if not begun:
        raise RuntimeError(f"before its first program, {fault.kind}: {fault.details}")
    rested = [case for case in batch.rested if not case.hangs_until_stop]
    if culprits := [case for case in begun if case.named("spins") or len(begun) == 1]:
        for case in culprits:
            case.fault = fault
        return culprits + [case for case in rested if case not in culprits]
    # Each half runs again. A fault that does not return must still fail the test.
    halves = begun[: len(begun) // 2], begun[len(begun) // 2 :]
    again = [
        case
        for half in halves
        for case in run_programs(cluster, command, {it.handler: it.program for it in half})
    ]
    if not any(case.fault and case.fault.kind == fault.kind for case in again):
        names = ", ".join(case.handler for case in begun)
        again[-1].fault = Fault(f"{fault.kind}, but only once", f"it had run {names}\n{fault.details}")
    return again


class _Batch:
    def __init__(self, cluster: Cluster, cases: list[Case]) -> None:
        self.cases = cases
        self.rested: list[Case] = []
        self._cluster = cluster
        self._by_topic = {case.topic: case for case in cases}
        self._clock = ""
        self._waiting = cases[::-1]
        self._quiet_ticks: dict[Case, int] = {}
        """For each case that runs, the ticks since its last event."""
        self._counts: Counter[str] = Counter()
        self._is_interrupted = False

    def run(self, command: list[str]) -> Fault | None:
        """Returns a fault of a whole process."""
        try:
            while self._waiting or self._quiet_ticks:
                self._run_process(command)
        except BrokenWorkerError as error:
            return Fault(*error.args)
        return None

    def _run_process(self, command: list[str]) -> None:
        cases = [case for case in self.cases if case not in self.rested]
        plans = [plan._asdict() for case in cases for plan in case.plans()]
        self._clock = f"clock-{next(_numbers)}"
        self._counts.clear()
        self._is_interrupted = False
        process = WorkerProcess([*command, self._clock, json.dumps(plans)], self._cluster)
        try:
            with contextlib.closing(process):
                self._drive(process)
                for event in process.terminate():
                    self._note(event)
        finally:
            for case in cases:
                if case in self.rested:
                    case.finish(self._cluster)
        for case in self._quiet_ticks:
            case.note(Event("restart"))

    def _drive(self, process: WorkerProcess) -> None:
        self._tick(process)
        while self._waiting or self._quiet_ticks:
            while self._waiting and self._busy_cases() < _PROGRAMS_AT_ONCE:
                self._quiet_ticks[case := self._waiting.pop()] = 0
                case.begin(self._cluster, self._clock)
            self._tick(process)
            if self._is_interrupted:
                return
            for case in list(self._quiet_ticks):
                if self._advance(case):
                    del self._quiet_ticks[case]
                    self.rested.append(case)
        # A branch that has lost a race may still try something.
        for _ in range(_STUCK_AFTER_TICKS):
            self._tick(process)
            if self._counts["stalls"] == self._counts["stalled"]:
                break

    def _busy_cases(self) -> int:
        """One that seems stuck must not hold up the others."""
        return sum(ticks < _STUCK_AFTER_TICKS / 10 for ticks in self._quiet_ticks.values())

    def _advance(self, case: Case) -> bool:
        """Returns whether the case is over."""
        ticks = self._quiet_ticks[case] = self._quiet_ticks[case] + 1
        if (ticks <= 4 or ticks % 5 == 0) and case.advance(self._cluster):
            return True
        if len(case.named("began")) > _DELIVERIES_MAX:
            case.fault = Fault("the job runs again and again")
            self._cluster.call("QPAUSE", case.topic)
        elif ticks > _STUCK_AFTER_TICKS:
            case.give_up(self._cluster)
        return case.fault is not None

    def _tick(self, process: WorkerProcess) -> None:
        has_spun, due_at = self._counts["spins"], time.monotonic() + _TICK_SECONDS_MIN
        self._cluster.call("PUB", self._clock, "")
        for event in process.until_tick():
            self._note(event)
            if self._is_interrupted:
                return
        if has_spun:
            raise BrokenWorkerError("a loop spins for ever", "")
        time.sleep(max(due_at - time.monotonic(), 0))

    def _note(self, event: Event) -> None:
        self._counts[event.event] += 1
        if case := self._by_topic.get(topic_of(event)):
            if case.program.is_interrupted and not case.events and not isinstance(case, Sequel):
                self._is_interrupted = True
            case.note(event)
            if case in self._quiet_ticks:
                self._quiet_ticks[case] = 0
