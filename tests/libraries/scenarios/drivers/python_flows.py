"""Runs the scripts of step_outcomes.py and the calls of named_jobs.py in both Python drivers."""

import functools
import inspect
from collections.abc import Callable, Coroutine
from typing import Any

from python_events import report
from python_tables import take_step

import quorate

_NO_VALUE = object()


def run_blocking(work: Coroutine[Any, Any, object]) -> object:
    try:
        work.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking call has suspended")


async def _value_of(result: object) -> Any:
    return await result if inspect.isawaitable(result) else result


async def keep(q: Any, topic: str) -> None:
    await _value_of(q.configure_topic(topic, history=(1000, 3600), dedup=0.001))
    report("kept", topic)


async def order(q: Any, topic: str, name: str, script: str) -> None:
    job = await _value_of(q.submit(topic, script, name=name))
    report("ordered", topic, job.id, int(job.duplicate))


async def steer(q: Any, topic: str, name: str, verb: str) -> None:
    job = await _value_of(q.find_job(topic, name))
    state, events = await _value_of(job.state()), await _value_of(job.history())
    if verb != "look":
        await _value_of(getattr(job, verb)(children=True))
    report("steered", topic, job.id, state, *(event.outcome for event in events))


class Flow:
    def __init__(self, job: quorate.Job, run: Callable[[Any], object] = lambda work: work) -> None:
        self._job, self._run, self._topic = job, run, job.topic.decode()
        self._children: dict[str, quorate.Child] = {}

    async def play(self, script: list[list[Any]]) -> list[object]:
        values = []
        for verb, name, argument in script:
            try:
                value = await self._call(verb.rstrip("?"), name, argument)
            except (Exception, quorate.Suspended) as error:
                if not verb.endswith("?"):
                    raise
                value = "timeout" if isinstance(error, quorate.WaitTimeoutError) else "failed"
            values += [value] * (value is not _NO_VALUE)
        return values

    async def _call(self, verb: str, name: str, argument: Any) -> object:
        job = self._job
        match verb:
            case "step":
                work = functools.partial(self._step, name, argument)
                return await _value_of(job.step(name, lambda: self._run(work())))
            case "wait":
                return await _value_of(job.wait_for(name, timeout=argument / 1000 or None))
            case "result":
                return await _value_of(self._children[name].result())
            case "key":
                return job.idempotency_key(name)
            case "sleep":
                await _value_of(job.sleep(name, argument / 1000))
            case "spawn":
                self._children[name] = await _value_of(
                    job.spawn(name, f"{self._topic}:child", argument, json=True)
                )
            case "join":
                await _value_of(job.join(self._children.values()))
            case "do":
                await self._act(argument)
        return _NO_VALUE

    async def _step(self, name: str, argument: Any) -> object:
        report("ran", self._topic, name)
        return await (self.play(argument) if isinstance(argument, list) else self._act(argument)) or name

    async def _act(self, actions: str) -> object:
        for action in actions.split("+"):
            if action == "lock":
                await _value_of(self._job.lock(f"{self._topic}:lock"))
            result = take_step(self._job, self._topic, action)
        return result
