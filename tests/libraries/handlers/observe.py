"""Runs trials on one version of a library, and collects what a program can observe of them."""

import math
import re
from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import NamedTuple

from batch import run_programs
from case import Case, Plan
from checks import prediction_for
from dialects import Dialect
from model import predict
from nodes import Cluster, fields
from trials import Ending, Trial
from worker_process import WorkerProcess

Facts = dict[str, str]
"""For example, `after PURGE, child2 progress` and its value. No id or time of day is in them."""

_QUESTIONS = "questions"
# Lifetimes are rounded up to this, so that the duration of a run does not show.
_LIFETIME_STEP_MS = 600_000


def observe(
    server: str, command: list[str], dialect: Dialect, trials: Mapping[str, Trial]
) -> dict[str, Facts]:
    """Omits a trial if a slow machine has changed the order of its timers."""
    observed = {}
    with closing(Cluster(server, size=1)) as cluster:
        programs = {name: trial.program for name, trial in trials.items()}
        cases = list(run_programs(cluster, command, programs, _CaseWithWorkerForChildren))
        # All workers have ended, so nothing changes while this process reads.
        with closing(WorkerProcess([*command, _QUESTIONS, "[]"], cluster)) as process:
            for case in cases:
                if case.fault:
                    observed[case.handler] = {"fault": case.fault.kind}
                elif prediction_for(case, dialect) == predict(case.program, dialect):
                    observer = _Observer(cluster, process, case)
                    observed[case.handler] = observer.facts(trials[case.handler].ending)
    return observed


class _CaseWithWorkerForChildren(Case):
    def plans(self) -> list[Plan]:
        for_children = [Plan("child", f"{self.topic}:children")] if self.has_children else []
        return super().plans() + for_children

    def advance(self, cluster: Cluster) -> bool:
        if not super().advance(cluster):
            return False
        _, children = cluster.call("PEEK", f"{self.topic}:children", "CURSOR", 0)
        return all(fields(child)["state"] in ("dead", "delayed") for child in children)

    def plan_sequel(self) -> None:
        return None

    def _run_children(self, cluster: Cluster) -> None:
        for event in self.named("child"):
            id, name = event.text.split()
            self.children[int(id)] = name


class _Job(NamedTuple):
    name: str
    topic: str
    id: int


class _Observer:
    def __init__(self, cluster: Cluster, process: WorkerProcess, case: Case) -> None:
        self._cluster = cluster
        self._process = process
        self._case = case
        self._jobs = [_Job("job", case.topic, case.id)]
        self._jobs += sorted(_Job(name, f"{case.topic}:children", id) for id, name in case.children.items())

    def facts(self, ending: Ending) -> Facts:
        case = self._case
        facts = {
            # The other lines are a traceback.
            "reason": self._without_ids(case.final.reason.partition("\n")[0]),
            "failures": str(case.final.failures),
            "history": " ".join(event.outcome for event in reversed(case.history)),
            "awaited": " ".join(sorted(case.final.awaited)),
            "steps": " ".join(case.final.stored_steps),
            "writes": " ".join(sorted(case.commits.elements())),
            "children": " ".join(sorted(case.children.values())),
            "wrong values": " ".join(sorted({event.text for event in case.named("wrong")})),
        }
        facts |= {f"at first, {name}": value for name, value in self._look()}
        facts[f"replies to {ending}"] = " ".join(self._end(ending))
        facts |= {f"after {ending}, {name}": value for name, value in self._look()}
        return facts

    def _look(self) -> Iterator[tuple[str, str]]:
        existing = set()
        for job in self._jobs:
            state = self._ask("state", job)
            if state not in ("done", "gone"):
                existing.add(job.name)
            yield f"{job.name} state", state
            yield f"{job.name} progress", self._ask("progress", job)
            if state in ("done", "dead", "gone"):
                yield f"{job.name} result", self._ask("result", job)
        for key in filter(self._is_own, self._cluster.call("KEYS", "*")):
            name = self._without_ids(key)
            yield f"value of {name}", self._value_of(key)
            remark = " beside its job" if name.rpartition(":")[2] in existing else ""
            yield f"lifetime of {name}{remark}", _lifetime(self._cluster.call("PTTL", key))

    def _end(self, ending: Ending) -> list[str]:
        if ending == "cancel":
            return [self._ask(ending, self._jobs[0])]
        if ending == "remove":
            return [self._ask(ending, job) for job in self._jobs]
        suffixes = "", ".dlq", ":children", ":children.dlq"
        return [str(self._cluster.call(ending, self._case.topic + suffix)) for suffix in suffixes]

    def _ask(self, verb: str, job: _Job) -> str:
        self._cluster.call("PUB", _QUESTIONS, f"{verb} {job.topic} {job.id}")
        [answer] = [event.text for event in self._process.until_tick() if event.event == "answer"]
        return answer

    def _is_own(self, key: str) -> bool:
        """A key that names no case counts for all. The next job may have reached a time limit."""
        if key == f"{self._case.topic}:result:{self._case.next_id}":
            return False
        return self._case.topic in key or "{case-" not in key

    def _value_of(self, key: str) -> str:
        if self._cluster.call("TYPE", key) == "hash":
            return str(sorted(fields(self._cluster.call("HGETALL", key)).items()))
        value = self._cluster.call("GET", key)
        return re.sub(r"[a-z]+\d+_+", lambda it: f"{it[0].rstrip('_')} in {len(it[0])} bytes", value)

    def _without_ids(self, text: str) -> str:
        text = text.replace(self._case.topic, "TOPIC")
        for job in self._jobs:
            text = re.sub(rf"\b{job.id}\b", job.name, text)
        return text


def _lifetime(left_ms: int) -> str:
    if left_ms < 0:
        return "unlimited"
    hours = math.ceil(left_ms / _LIFETIME_STEP_MS) * _LIFETIME_STEP_MS / 3_600_000
    return f"{hours:g} h" if hours % 24 else f"{hours / 24:g} days"
