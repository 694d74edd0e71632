"""The applications that share a cluster. One that fails is reported, and the others go on."""

import contextlib
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from nodes import PATIENCE, at_once, in_thread
from oauth2_proxy import Logins
from workload import PAUSE_SECONDS, CounterAndLocks, Loop

# On a busy machine, programs in Java that all start at once would use up their time limit.
CONCURRENT_STARTS = 3


@dataclass
class Application:
    name: str
    workload: CounterAndLocks | Logins
    log: Path
    loops: list[Loop] = field(default_factory=list)
    """Of the first instance, which meets all faults, and of the newest one."""

    def wait_for_progress(self) -> None:
        at_once(Loop.wait_for_progress, self.loops)

    def start_instance(self, pause_seconds: float) -> None:
        if len(self.loops) > 1:
            self.loops.pop().finish()
            self.workload.stop_newest_instance()
        self.loops.append(Loop(self.workload.start_instance(), pause_seconds))
        self.wait_for_progress()

    def finish(self) -> None:
        for loop in self.loops:
            loop.finish()
        in_thread(self.workload.check_at_end).result(PATIENCE)

    def close(self) -> None:
        for loop in self.loops:
            loop.cancel()
        self.workload.close()


class Applications:
    def __init__(self, applications: list[Application]) -> None:
        self.running = applications
        self.failed: list[str] = []
        # The load on the nodes is the same for any number of applications.
        self._pause_seconds = PAUSE_SECONDS * len(applications)

    def wait_for_progress(self) -> None:
        self._for_each(Application.wait_for_progress)

    def start_instances(self) -> None:
        places = threading.Semaphore(CONCURRENT_STARTS)

        def start(application: Application) -> None:
            with places:
                application.start_instance(self._pause_seconds)

        self._for_each(start)

    def check_old_and_new_instances(self) -> None:
        """Some clients are stricter at their start than when they reconnect."""
        self.wait_for_progress()
        self.start_instances()

    @contextlib.contextmanager
    def without(self, name: str) -> Iterator[None]:
        """Lets an application run on, but demands no progress of it."""
        left_out = [each for each in self.running if each.name == name]
        self.running = [each for each in self.running if each.name != name]
        try:
            yield
        finally:
            self.running += left_out

    def describe_gaps(self, since: float) -> str:
        gaps = [f"{each.name} {each.loops[0].longest_gap_seconds(since):.1f}" for each in self.running]
        return f"took {time.monotonic() - since:.0f} s; longest gaps in seconds: {', '.join(gaps)}"

    def finish(self) -> None:
        self._for_each(Application.finish)
        errors = [f"{each.name} {each.loops[0].errors}" for each in self.running]
        print(f"  rounds with an error: {', '.join(errors)}", flush=True)

    def close(self) -> None:
        for application in self.running:
            application.close()

    def _for_each(self, step: Callable[[Application], None]) -> None:
        def run(application: Application) -> None:
            try:
                step(application)
            except Exception:
                log = application.log.read_text(errors="replace")[-2000:]
                print(f"--- {application.name} has failed\n{log}\n{traceback.format_exc()}", flush=True)
                self.failed.append(application.name)
                application.close()

        at_once(run, self.running)
        self.running = [each for each in self.running if each.name not in self.failed]
