"""Keeps the instances of an application busy, and checks the replies that they get."""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable

from nodes import PATIENCE, in_thread, poll
from programs import Program, RequestError

# The pause between two rounds leaves the processors to the nodes.
PAUSE_SECONDS = 0.01
ROUNDS = 5
# A request that failed can still take the lock later. Then only the end of its lease frees it.
SHORT_LEASE_SECONDS = 20
LONG_LEASE_SECONDS = 3600


class Loop:
    """Repeats a round in a thread. A round returns whether it has written something."""

    def __init__(self, run_round: Callable[[], bool], pause_seconds: float = PAUSE_SECONDS) -> None:
        self.errors = 0
        self._pause_seconds = pause_seconds
        self._write_times: list[float] = []
        self._must_stop = threading.Event()
        self._thread = in_thread(lambda: self._run(run_round))

    def _run(self, run_round: Callable[[], bool]) -> None:
        while not self._must_stop.wait(self._pause_seconds):
            try:
                if run_round():
                    self._write_times.append(time.monotonic())
            except RequestError:
                self.errors += 1

    def wait_for_progress(self) -> None:
        goal = len(self._write_times) + ROUNDS
        poll("the application writes", lambda: len(self._write_times) >= goal or self._thread.done())
        if self._thread.done():
            self._thread.result()

    def longest_gap_seconds(self, since: float) -> float:
        times = [since] + [at for at in self._write_times if at > since]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def cancel(self) -> None:
        self._must_stop.set()

    def finish(self) -> None:
        self.cancel()
        self._thread.result(PATIENCE)


def persist(program: Program, *words: object) -> int | bool:
    """Repeats a request until it gets a reply other than an error."""

    def attempt() -> list[int | bool] | None:
        with contextlib.suppress(RequestError):
            return [program.ask(*words)]
        return None

    # The wait must outlast a fault, during which the test itself waits several times.
    return poll(f"a reply to {words[0]}", attempt, patience=10 * PATIENCE)[0]


class Counter:
    """All programs on a cluster increment the same key."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._counts: set[int] = set()
        self._highest = 0

    def increment(self, program: Program) -> None:
        """The counter may skip values, because clients resend a request whose reply was lost."""
        highest = self._highest
        count = program.ask("count")
        with self._mutex:
            assert count > highest, f"a write was lost: the counter went from {highest} to {count}"
            assert count not in self._counts, f"a write was lost: two writes returned {count}"
            self._counts.add(count)
            self._highest = max(self._highest, count)


class CounterAndLocks:
    """The instances share a counter, compete for one lock, and try another that is always held."""

    def __init__(self, name: str, start_program: Callable[[], Program], counter: Counter) -> None:
        self._held = f"shop:{name}:held"
        self._contended = f"shop:{name}:contended"
        self._start_program = start_program
        self._programs: list[Program] = []
        self._owners = itertools.count(1)
        self._mutex = threading.Lock()
        self._counter = counter
        self._lease_ends: dict[int, float] = {}
        self._lasting_owner: int | None = None

    def start_instance(self) -> Callable[[], bool]:
        """Returns a round of the new instance."""
        program = self._start_program()
        self._programs.append(program)
        return lambda: self._run_round(program)

    def stop_newest_instance(self) -> None:
        self._programs.pop().close()

    def _run_round(self, program: Program) -> bool:
        owner = next(self._owners)
        if self._lasting_owner is None:
            # The reply does not matter: the following attempts show that the lock is held.
            persist(program, "lock", self._held, owner, LONG_LEASE_SECONDS)
            self._lasting_owner = owner
            return False
        self._counter.increment(program)
        lease_end = time.monotonic() + SHORT_LEASE_SECONDS
        try:
            if not program.ask("lock", self._contended, owner, SHORT_LEASE_SECONDS):
                return False
            with self._as_only_holder(owner, lease_end):
                self._counter.increment(program)
                assert not program.ask("lock", self._held, owner, 1), "a held lock was granted again"
            return True
        finally:
            # Also after a refusal: a client that resends its request is refused by its own lock.
            persist(program, "unlock", self._contended, owner)

    @contextlib.contextmanager
    def _as_only_holder(self, owner: int, lease_end: float):
        with self._mutex:
            self._lease_ends[owner] = lease_end
            holders = [holder for holder, end in self._lease_ends.items() if end > time.monotonic()]
        assert len(holders) <= 1, f"a lock has the holders {holders}"
        try:
            yield
        finally:
            with self._mutex:
                del self._lease_ends[owner]

    def check_at_end(self) -> None:
        holder = self._programs[0]
        rival = self._programs[-1]
        self._counter.increment(rival)
        holder.ask("unlock", self._held, self._lasting_owner)
        assert rival.ask("lock", self._held, next(self._owners), 1), "the holder could not release its lock"

    def close(self) -> None:
        for program in self._programs:
            program.close()
