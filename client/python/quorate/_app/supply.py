"""The supply of one task in an app. It reports to `Turns`, and fetches only when it is told to.

All methods need the mutex, and none waits.
"""

import math
from collections import deque
from typing import Any, Protocol

from .._errors import Error, is_transient
from .._messages import extend_words, idle_block
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .._worker.lease import JobLease
from .._worker.rules.prefetch import limits_in
from .._worker.rules.turns import Fetch, Turns, rate_interval_in
from .._worker.settings import WorkerSettings
from .._worker.supply import Supply

# Without BLOCK, a FETCH whose reply is in doubt would count a failure.
_BLOCK_IN_TURN = 0.001
_ASK_LIMITS_AFTER = 10.0


class SupplyHost(Protocol):
    turns: Turns

    def fetch(self) -> None: ...

    def wake_slot(self) -> None: ...

    def note_progress(self) -> None: ...


class TaskSupply(Supply):
    def __init__(self, settings: WorkerSettings, number: int, host: SupplyHost) -> None:
        super().__init__(settings.core.keeper, settings, host.note_progress)
        self._number = number
        self._host = host
        self._turns = host.turns
        self._rate_interval = 0.0
        self._fetched_at = 0.0
        self._is_withdrawn = False
        self._ask_limits_at = -math.inf

    def start(self) -> None:
        self._ask_limits()
        super().start()

    def take_in_turn(self) -> JobLease | None:
        """Returns None if the job may not begin after all."""
        now = clock()
        if lease := self._take_next(now):
            self._turns.note_start(self._number, now)
        self._report_ready(now)
        return lease

    def send(self, fetch: Fetch, now: float) -> None:
        if not self._may_fetch(now):
            return
        ahead = self._count_ahead(now) if fetch.may_prefetch else 0
        block = idle_block() if fetch.listens else _BLOCK_IN_TURN
        if request := self._new_fetch(fetch.slots, ahead, block):
            self._is_withdrawn = False
            self._turns.note_request(self._number, now)
            self._start_fetch(request)

    def withdraw(self) -> None:
        if self._fetch:
            self._is_withdrawn = True
            self._transport.end_wait(self._fetch)

    def _report_ready(self, now: float) -> None:
        self._turns.note_ready(self._number, len(self._ready) if self._find_next(now) else 0)

    def _fill(self) -> None:
        self._report_ready(clock())
        self._host.wake_slot()
        self._host.fetch()

    def _on_free_slot(self, lease: JobLease, now: float) -> None:
        self._turns.note_end(self._number, lease.begun_at, now)
        self._report_ready(now)
        self._host.fetch()

    def _on_limits(self, info: Request) -> None:
        super()._on_limits(info)
        if not (info.error and is_transient(info.error)):
            limits = limits_in(info.reply or {}, b"default")
            self._rate_interval = rate_interval_in(info.reply or {})
            self._turns.note_limits(
                self._number, limits.has_limit, self._rate_interval > 0, limits.has_tenants
            )

    def _on_fetch_error(self, error: Error) -> None:
        if not (self._is_withdrawn and is_transient(error)):
            super()._on_fetch_error(error)

    def _admit(self, rows: list[Any], received_at: float) -> None:
        age = rows[0]["age"] / 1000 if rows else None
        self._turns.note_reply(self._number, age, received_at)
        if rows:
            self._fetched_at = received_at
        super()._admit(rows, received_at)
        if rows and received_at >= self._ask_limits_at:
            self._ask_limits_at = received_at + _ASK_LIMITS_AFTER
            self._ask_limits()

    def _give_back(self, row: Any) -> None:
        self._turns.note_requeue(self._number)
        super()._give_back(row)

    def _end_wait_for_slot(self) -> None:
        """A requeue costs a job one interval of its rate. So the job stays for as long."""
        now = clock()
        if now >= self._fetched_at + self._rate_interval or any(is_ahead for _, _, is_ahead in self._ready):
            self._return_unstarted()
            return
        rows = [row for row, _, _ in self._ready]
        self._ready = deque((row, now, False) for row in rows)
        for message in self._source.messages(rows):
            renewal = Request(extend_words(message, self._lease), Resend.READ)
            self._transport.start(renewal, self._lease, self._on_renewed)

    def _on_renewed(self, renewal: Request) -> None:
        if not (renewal.error or renewal.reply):
            self._return_unstarted()
