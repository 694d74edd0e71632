"""Fetches the jobs of a handler in batches, and knows each until it is answered.

It fetches one job for each slot that it is offered, and as many ahead as `Prefetch` allows. A job
that then finds no slot goes back to the topic, so that it does not wait behind a slow one while
other workers are idle.

All methods need the mutex, and none waits.
"""

import logging
import math
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

from .._arguments import shown
from .._errors import Error, is_transient
from .._messages import ACK_IDS_MAX, Message, extend_words, idle_block
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .answers import Answers
from .lease import JobLease
from .rules.outcome import Nack
from .rules.prefetch import PREFETCH_MAX, Prefetch, fetch_count, limits_in
from .rules.turns import Turns, rate_interval_in
from .settings import Binding, Handler

_PREFETCH_BYTES_MAX = 16 << 20
_UNSTARTED_FOR = 1.0
# A FETCH for jobs ahead ends soon, because later jobs may be slow, or their tenant may get a limit.
_BLOCK_AHEAD_AMONG_TENANTS = 1.0
# Without BLOCK, a FETCH whose reply is in doubt would count a failure.
_BLOCK_IN_TURN = 0.001
_ASK_LIMITS_AFTER = 10.0
_ERROR_PAUSE = 1.0

log = logging.getLogger("quorate")


class SupplyHost(Protocol):
    turns: Turns | None
    is_stopping: bool
    on_progress: Callable[[], None]

    def fetch(self) -> None: ...

    def wake(self) -> None: ...

    def end_loan(self, lease: JobLease) -> None: ...

    def note_free_slot(self) -> None: ...


class Supply:
    def __init__(self, client: Binding, handler: Handler, number: int, host: SupplyHost) -> None:
        self.error: Error | None = None
        """The reason why no further job can be fetched."""
        self.running: dict[JobLease, None] = {}
        """The oldest job comes first."""
        self.committing: set[JobLease] = set()
        """The jobs with pending results. They have no slot."""
        self._number = number
        self._host = host
        self._turns = host.turns
        self._keeper = client.core.keeper
        self._transport = self._keeper.transport
        self._source = handler.source
        self._lease = handler.lease
        self._unstarted_for = min(_UNSTARTED_FOR, handler.lease / 3)
        self._timeout = client.timeout
        self._alarm = self._transport.runtime.alarm(self._on_alarm)
        self._ready: deque[tuple[Any, float, bool]] = deque()
        """For each job: its row of FETCH, when it has arrived, and whether it was fetched ahead.

        An object for each job would keep the garbage collector busy.
        """
        self._is_held = False
        """Whether a handler is idle because the first ready job may not begin yet."""
        self._ready_bytes = 0
        self._prefetch = Prefetch()
        self._fetch: Request | None = None
        self._fetch_at = 0.0
        self._fetch_for_idle = 0
        """How many jobs of the last FETCH are for idle handlers. The others are fetched ahead."""
        self._is_withdrawn = False
        self._rate_interval = 0.0
        self._fetched_at = 0.0
        self._ask_limits_at = -math.inf
        self._worker_name = b""
        self._answers = Answers(self._transport, self._source.topic, self._timeout, self._after_reply)

    @property
    def is_drained(self) -> bool:
        return not (self.running or self.committing or self._fetch or self._answers.unanswered)

    @property
    def is_idle(self) -> bool:
        return not (self.running or self.committing or self._ready or self._answers.unanswered)

    def start(self, worker_name: bytes) -> None:
        self._worker_name = worker_name
        self._transport.on_disconnect.append(self._return_unstarted)
        self._transport.on_push.append(self._on_push)
        if self._turns:
            self._ask_limits()

    def may_need_jobs(self, slots: int) -> bool:
        """Only saves time: after False, `fetch` would send nothing."""
        return not self._fetch and len(self._ready) < slots + PREFETCH_MAX // 2

    def fetch(self, slots: int, listens: bool, may_prefetch: bool, now: float) -> None:
        """Takes the fields of the rule's `Fetch`."""
        if self._fetch or self.error:
            return
        if now < self._fetch_at:
            self._alarm.set(self._fetch_at)
            return
        if may_prefetch and self._prefetch.should_ask_limits(now, self.running):
            self._ask_limits()
        ahead = self._prefetch.count(now, self.running) if may_prefetch else 0
        count = fetch_count(slots, len(self._ready), ahead)
        unanswered = len(self._answers.acks) + self._answers.unanswered
        if not count or self._ready_bytes >= _PREFETCH_BYTES_MAX or unanswered >= ACK_IDS_MAX:
            return
        block = idle_block() if listens else _BLOCK_IN_TURN
        if ahead and self._prefetch.has_tenants:
            block = min(block, _BLOCK_AHEAD_AMONG_TENANTS)
        request = self._source.fetch(self._transport, count, block, self._timeout, worker=self._worker_name)
        self._fetch, self._fetch_for_idle = request, max(slots - len(self._ready), 0)
        self._is_withdrawn = False
        if self._turns:
            self._turns.note_request(self._number, now)
        if self._prefetch.has_tenants:
            # The ACKs go first, or jobs that have ended would still count against their tenants.
            self._answers.send_acks()
        self._transport.start(request, self._timeout, self._on_fetched)

    def withdraw(self) -> None:
        if self._fetch:
            self._is_withdrawn = True
            self._transport.end_wait(self._fetch)

    def count_ready(self, now: float) -> int:
        """Returns how many jobs could start now."""
        return len(self._ready) if self._find_next(now) else 0

    def take(self) -> JobLease | None:
        """Returns None if no job may begin."""
        now, lease = clock(), None
        if self._ready and now >= self._ready[0][1] + self._lease:
            self._return_unstarted()
        if self._find_next(now):
            row, received_at, _ = self._ready.popleft()
            message = self._source.message(row)
            self._ready_bytes -= len(message.body)
            lease = JobLease(self._keeper, [], self._lease, received_at)
            lease.message, lease.received_at, lease.begun_at = message, received_at, now
            lease.row, lease.tenant, lease.handler = row, row.get("tenant"), self._number
            self.running[lease] = None
            self._keeper.keep(lease)
        if self._turns:
            if lease:
                self._turns.note_start(self._number, now)
            self._turns.note_ready(self._number, self.count_ready(now))
        return lease

    def has(self, lease: JobLease) -> bool:
        return lease in self.running or lease in self.committing

    def free_slot(self, lease: JobLease) -> None:
        """The job stays leased until `finish`."""
        if lease in self.running:
            del self.running[lease]
            self.committing.add(lease)
            self._prefetch.note_end(lease.tenant, lease.begun_at, now := clock())
            self._on_free_slot(lease, now)

    def finish(self, lease: JobLease, nack: Nack | None = None, *, ack: bool = False) -> None:
        """Ends a job with an ACK, with a NACK, or with nothing because it is committed."""
        now = clock()
        if has_slot := lease in self.running:
            del self.running[lease]
            self._prefetch.note_end(lease.tenant, lease.begun_at, now)
        elif lease in self.committing:
            self.committing.remove(lease)
        else:
            return
        self._keeper.end(lease, "the job has ended")
        if nack:
            self._answers.nack(lease.message, nack)
        elif ack:
            # If the lease may be over, a FETCH before the ACK would deliver the job again.
            self._answers.ack(lease.message, now > lease.renew_at)
        if has_slot:
            self._on_free_slot(lease, now)
        self._note_progress()

    def stop(self) -> None:
        self.withdraw()
        self._return_unstarted()

    def abort(self) -> None:
        """Gives all jobs back, without a new failure. Their handlers can no longer commit."""
        for lease in self.leases():
            self.finish(lease, lease.announced_nack or Nack(keep=True))
        if self._fetch:
            self._transport.abandon(self._fetch)
        self._transport.runtime.drop_alarm(self._alarm)
        if self._return_unstarted in self._transport.on_disconnect:
            self._transport.on_disconnect.remove(self._return_unstarted)
            self._transport.on_push.remove(self._on_push)

    def leases(self) -> list[JobLease]:
        return [*self.running, *self.committing]

    def _on_free_slot(self, lease: JobLease, now: float) -> None:
        self._host.end_loan(lease)
        self._host.note_free_slot()
        if self._turns:
            self._turns.note_end(self._number, lease.begun_at, now)
            self._turns.note_ready(self._number, self.count_ready(now))
            self._host.fetch()
        elif self._is_held:
            self._is_held = False
            self._host.wake()

    def _note_progress(self) -> None:
        if self._host.is_stopping or self.error:
            self._host.on_progress()

    def _find_next(self, now: float) -> bool:
        """Returns whether the first ready job may begin. Those held by a slow job go back first."""
        while self._ready:
            row, _, is_ahead = self._ready[0]
            if not (is_ahead and self._prefetch.has_tenants):
                return True
            held_until = self._prefetch.held_until(row.get("tenant"), now, self.running)
            if held_until is None:
                return True
            if now < held_until:
                self._is_held = True
                self._alarm.set(held_until)
                return False
            self._ready.popleft()
            self._ready_bytes -= len(row["body"])
            self._give_back(row)
        return False

    def _fill(self) -> None:
        if self._turns:
            self._turns.note_ready(self._number, self.count_ready(clock()))
        self._host.wake()
        self._host.fetch()

    def _ask_limits(self) -> None:
        info = Request([b"QINFO", self._source.topic], Resend.READ)
        self._transport.start(info, self._timeout, self._on_limits)

    def _on_limits(self, info: Request) -> None:
        limits = limits_in(info.reply or {}, self._source.group_name)
        is_known = not (info.error and is_transient(info.error))
        self._prefetch.note_limits(limits if is_known else None, clock())
        if self._turns and is_known:
            self._rate_interval = rate_interval_in(info.reply or {})
            self._turns.note_limits(
                self._number, limits.has_limit, self._rate_interval > 0, limits.has_tenants
            )

    def _on_fetched(self, request: Request) -> None:
        self._fetch, rows, now = None, request.reply or [], clock()
        if request.error and not self._host.is_stopping:
            self._on_fetch_error(request.error)
        if self._turns:
            self._turns.note_reply(self._number, rows[0]["age"] / 1000 if rows else None, now)
        self._admit(rows, now)
        if self._turns and rows and now >= self._ask_limits_at:
            self._ask_limits_at = now + _ASK_LIMITS_AFTER
            self._ask_limits()

    def _admit(self, rows: list[Any], received_at: float) -> None:
        if any(row.get("tenant") for row in rows):
            self._prefetch.note_tenant()
        for index, row in enumerate(rows):
            if row["attempt"] > 1 and self._adopt(self._source.message(row)):
                continue
            if "suspect" in row:
                self._ready.appendleft((row, received_at, False))  # It would wait for the others.
            else:
                self._ready.append((row, received_at, index >= self._fetch_for_idle))
            self._ready_bytes += len(row["body"])
        if self._host.is_stopping:
            self._return_unstarted()
        elif rows:
            self._fetched_at = received_at
            self._alarm.set(received_at + self._unstarted_for)
        self._after_reply()

    def _adopt(self, message: Message) -> bool:
        """Gives a job to the handler that still runs it, and has blocked its lease's renewal."""
        for lease in self.leases():
            is_next = (lease.message.id, lease.message.attempt + 1) == (message.id, message.attempt)
            if is_next and lease.may_take_next_delivery():
                lease.message = message
                return True
        return False

    def _on_fetch_error(self, error: Error) -> None:
        if not is_transient(error):
            self.error = error
        elif not self._is_withdrawn:
            log.warning("cannot fetch jobs of %r, and will try again: %s", shown(self._source.topic), error)
            self._fetch_at = clock() + _ERROR_PAUSE
            self._alarm.set(self._fetch_at)

    def _on_alarm(self) -> None:
        if self._ready and clock() >= self._ready[0][1] + self._unstarted_for:
            self._end_wait_for_slot()
        if self._ready:
            self._alarm.set(self._ready[0][1] + self._unstarted_for)
        self._fill()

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

    def _return_unstarted(self) -> None:
        ready, self._ready, self._ready_bytes = self._ready, deque(), 0
        for row, _, _ in ready:
            self._give_back(row)

    def _give_back(self, row: Any) -> None:
        if self._turns:
            self._turns.note_requeue(self._number)
        self._answers.nack(self._source.message(row), Nack(keep=True))

    def _after_reply(self) -> None:
        self._fill()
        self._note_progress()

    def _on_push(self, push: Any) -> None:
        source = self._source
        if not isinstance(push, list) or push[:3] != [b"removed", source.topic, source.group_name]:
            return
        for lease in [lease for lease in self.leases() if lease.message.id == push[3]]:
            self._keeper.lose(lease, "it was removed")
        for entry in [entry for entry in self._ready if entry[0]["id"] == push[3]]:
            self._ready.remove(entry)
            self._ready_bytes -= len(entry[0]["body"])
            self._fill()
