"""The order of the owed stages, and a run through that order."""

import asyncio
import contextlib
import signal
import time
from collections import defaultdict

from results.outcomes import Outcome, excerpt, load, results_directory

from . import inputs
from .passes import LOST, Passes
from .process import execute
from .report import Result
from .table import BUILDS, STAGES, Kind, Stage, needs_of

SHARING_MAX = 2


def owed_in_order(passes: Passes) -> list[Stage]:
    def rank(stage: Stage) -> tuple[int, float]:
        last = passes.last(stage)
        # Otherwise the next run could pass only because it has no time for the stage that has just failed.
        if last and last.inputs == LOST:
            return 0, 0
        if last is None or inputs.own_files_changed(stage, last.commit):
            return 1, 0
        return 2, last.date.timestamp()

    return sorted(
        (stage for stage in STAGES.values() if stage.kind is not Kind.CORE and passes.is_owed(stage)), key=rank
    )


def _words(stage: Stage) -> list[str]:
    if stage.name in STAGES:
        return [".ci/stages", f"stage_{stage.name}"]
    name = stage.name.removeprefix("+")
    # The nodes of another stage may run beside a build.
    return ["nice", ".ci/stages", f"build_{name}"] if name in BUILDS else [".ci/tools", name]


class Run:
    def __init__(self, passes: Passes, deadline: float | None) -> None:
        self.results: dict[str, Result] = {}
        self._passes = passes
        self._deadline = deadline
        self._running: dict[asyncio.Task[None], Stage] = {}
        self._need_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)

    async def until_signal(self, stages: list[Stage]) -> bool:
        """Returns false if a signal has ended the run."""
        loop, whole = asyncio.get_running_loop(), asyncio.create_task(self._in_order(stages))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            # A second signal must not interrupt the end of the nodes.
            loop.add_signal_handler(number, lambda: whole.cancelling() or whole.cancel())
        if self._deadline is not None:
            loop.add_signal_handler(signal.SIGALRM, self._end_all_but_the_core)
            signal.alarm(max(1, int(self._deadline - time.monotonic())))
        with contextlib.suppress(asyncio.CancelledError):
            await whole
        signal.alarm(0)
        return not whole.cancelled()

    def _end_all_but_the_core(self) -> None:
        self._deadline = time.monotonic()
        for task, stage in self._running.items():
            if stage.kind is not Kind.CORE:
                task.cancel()

    async def _in_order(self, stages: list[Stage]) -> None:
        async with asyncio.TaskGroup() as tasks:
            for stage in stages:
                while self._fits(stage) and not self._has_room(stage):
                    ended, _ = await asyncio.wait(self._running, return_when=asyncio.FIRST_COMPLETED)
                    for task in ended:
                        del self._running[task]
                if self._fits(stage):
                    self._running[tasks.create_task(self._provide_and_run(stage))] = stage

    def _has_room(self, stage: Stage) -> bool:
        together = [stage, *self._running.values()]
        return len(together) == 1 or (len(together) <= SHARING_MAX and all(each.shares for each in together))

    def _fits(self, stage: Stage) -> bool:
        if self._deadline is None or stage.kind is Kind.CORE:
            return True
        if (seconds := self._passes.seconds(stage)) is None:
            return False
        missing = [need for need in needs_of(stage) if need.name not in self.results and self._passes.is_missing(need)]
        return time.monotonic() + seconds + sum(self._passes.seconds(need) or 0 for need in missing) < self._deadline

    async def _provide_and_run(self, stage: Stage) -> None:
        for need in needs_of(stage):
            async with self._need_locks[need.name]:
                if need.name not in self.results:
                    await self._run(need)
            if self.results[need.name].failed:
                reason = Outcome(f"not run, because {need.name} has failed", 0, "")
                self.results[stage.name] = Result(outcomes=[reason], is_ended=False)
                self._passes.lose(stage)
                return
        # Otherwise the syncs of the nodes would wait for all that the builds have written.
        await execute(stage.name, ["sync", "--file-system", "."], results_directory() / f"{stage.name}.log")
        await self._run(stage)

    async def _run(self, stage: Stage) -> None:
        print(f"== {stage.name}", flush=True)
        start, log = time.monotonic(), results_directory() / f"{stage.name}.log"
        result = Result(last_seconds=self._passes.seconds(stage))
        try:
            status, result.processor_seconds = await execute(stage.name, _words(stage), log)
            result.is_ended = False
            if status != 0:
                output = log.read_text(errors="replace")
                result.outcomes.append(Outcome(f"it has ended with the exit code {status}", 0, output))
                print(f"!! {stage.name} has failed:\n{excerpt(output, 30)}", end="")
        finally:
            result.seconds = round(time.monotonic() - start)
            result.outcomes += load(stage.name)
            self.results[stage.name] = result
            if result.failed or result.flaky:
                self._passes.lose(stage, result.seconds)
            elif not result.is_ended:
                self._passes.keep(stage, result.seconds)
            print(f"== {stage.name}: {result.verdict} after {result.seconds} s", flush=True)
