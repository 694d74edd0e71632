"""Fetches the jobs of a worker in batches, and knows each until it is answered.

A worker fetches one job for each idle handler, and as many ahead as `Prefetch` allows. A job that
then finds no handler goes back to the topic, so that it does not wait behind a slow one while other
workers are idle.

All methods need the mutex, and none waits.
"""

import logging
from collections import deque
from collections.abc import Callable
from typing import Any

from .._arguments import shown
from .._errors import Error, is_transient
from .._io.runtime import Event
from .._leases import LeaseKeeper
from .._messages import ACK_IDS_MAX, Message, idle_block, worker_name
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .answers import Answers
from .lease import JobLease
from .rules.outcome import Nack
from .rules.prefetch import PREFETCH_MAX, Prefetch, fetch_count, limits_in
from .settings import WorkerSettings

_PREFETCH_BYTES_MAX = 16 << 20
_UNSTARTED_FOR = 1.0
# A FETCH for jobs ahead ends soon, because later jobs may be slow, or their tenant may get a limit.
_BLOCK_AHEAD_AMONG_TENANTS = 1.0
_ERROR_PAUSE = 1.0

log = logging.getLogger("quorate")


class Supply:
    def __init__(
        self, keeper: LeaseKeeper, settings: WorkerSettings, on_progress: Callable[[], None]
    ) -> None:
        """`on_progress` is called when `error` is set, and when `is_drained` may have changed."""
        self.error: Error | None = None
        """The reason why no further job can be fetched."""
        self.is_stopping = False
        self._keeper = keeper
        self._transport = keeper.transport
        self._source = settings.source
        self._lease = settings.lease
        self._unstarted_for = min(_UNSTARTED_FOR, settings.lease / 3)
        self.concurrency = settings.concurrency
        self._timeout = settings.timeout
        self._on_progress = on_progress
        self._alarm = self._transport.runtime.alarm(self._on_alarm)
        self._ready: deque[tuple[Any, float, bool]] = deque()
        """For each job: its row of FETCH, when it has arrived, and whether it was fetched ahead.

        An object for each job would keep the garbage collector busy.
        """
        self._is_held = False
        """Whether a handler is idle because the first ready job may not begin yet."""
        self._ready_bytes = 0
        self._running: dict[JobLease, None] = {}
        """The oldest job comes first."""
        self._committing: set[JobLease] = set()
        """The jobs with pending results. They have no slot."""
        self._idle: dict[Event, None] = {}
        self._prefetch = Prefetch()
        self._fetch: Request | None = None
        self._fetch_at = 0.0
        self._fetch_for_idle = 0
        """How many jobs of the last FETCH are for idle handlers. The others are fetched ahead."""
        self._worker_name = worker_name()
        self._answers = Answers(self._transport, self._source.topic, self._timeout, self._after_reply)

    @property
    def is_drained(self) -> bool:
        return not (self._running or self._committing or self._fetch or self._answers.unanswered)

    @property
    def is_idle(self) -> bool:
        return not (self._running or self._committing or self._ready or self._answers.unanswered)

    @property
    def has_pending_results(self) -> bool:
        return bool(self._committing)

    def start(self) -> None:
        self._transport.on_disconnect.append(self._return_unstarted)
        self._transport.on_push.append(self._on_push)
        self._fill()

    def take(self, event: Event) -> JobLease | None:
        """Returns the next job. If there is none, the event is set when there may be one."""
        lease = self._take_next(clock())
        if not lease:
            self._idle[event] = None
            self._fill()
            return None
        self._idle.pop(event, None)
        # This test only saves time: with more ready jobs, `_fill` never fetches.
        if not self._fetch and len(self._ready) < self.concurrency + PREFETCH_MAX // 2:
            self._fill()
        return lease

    def has(self, lease: JobLease) -> bool:
        return lease in self._running or lease in self._committing

    def free_slot(self, lease: JobLease) -> None:
        """The job stays leased until `finish`."""
        if lease in self._running:
            del self._running[lease]
            self._committing.add(lease)
            self._prefetch.note_end(lease.tenant, lease.begun_at, now := clock())
            self._on_free_slot(lease, now)

    def finish(self, lease: JobLease, nack: Nack | None = None, *, ack: bool = False) -> None:
        """Ends a job with an ACK, with a NACK, or with nothing because it is committed."""
        now = clock()
        if has_slot := lease in self._running:
            del self._running[lease]
            self._prefetch.note_end(lease.tenant, lease.begun_at, now)
        elif lease in self._committing:
            self._committing.remove(lease)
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
        self.is_stopping = True
        if self._fetch:
            self._transport.end_wait(self._fetch)
        self._return_unstarted()
        while self._idle:
            self._idle.popitem()[0].set()

    def abort(self) -> None:
        """Gives all jobs back, without a new failure. Their handlers can no longer commit."""
        self.stop()
        for lease in self.leases():
            self.finish(lease, lease.announced_nack or Nack(keep=True))
        if self._fetch:
            self._transport.abandon(self._fetch)
        self._transport.runtime.drop_alarm(self._alarm)
        if self._return_unstarted in self._transport.on_disconnect:
            self._transport.on_disconnect.remove(self._return_unstarted)
            self._transport.on_push.remove(self._on_push)

    def leases(self) -> list[JobLease]:
        return [*self._running, *self._committing]

    def _take_next(self, now: float) -> JobLease | None:
        if self._ready and now >= self._ready[0][1] + self._lease:
            self._return_unstarted()
        if not self._find_next(now):
            return None
        row, received_at, _ = self._ready.popleft()
        message = self._source.message(row)
        self._ready_bytes -= len(message.body)
        lease = JobLease(self._keeper, [], self._lease, received_at)
        lease.message, lease.received_at, lease.begun_at = message, received_at, now
        lease.row, lease.tenant = row, row.get("tenant")
        self._running[lease] = None
        self._keeper.keep(lease)
        return lease

    def _on_free_slot(self, lease: JobLease, now: float) -> None:
        if self._is_held:
            self._wake_held()

    def _note_progress(self) -> None:
        if self.is_stopping or self.error:
            self._on_progress()

    def _find_next(self, now: float) -> bool:
        """Returns whether the first ready job may begin. Those held by a slow job go back first."""
        while self._ready:
            row, _, is_ahead = self._ready[0]
            if not (is_ahead and self._prefetch.has_tenants):
                return True
            held_until = self._prefetch.held_until(row.get("tenant"), now, self._running)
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

    def _wake_held(self) -> None:
        if self._is_held:
            self._is_held = False
            for _ in range(min(len(self._idle), len(self._ready))):
                self._idle.popitem()[0].set()

    def _fill(self) -> None:
        now = clock()
        if not self._may_fetch(now):
            return
        ahead = self._count_ahead(now)
        block = _BLOCK_AHEAD_AMONG_TENANTS if ahead and self._prefetch.has_tenants else idle_block()
        if request := self._new_fetch(self.concurrency - len(self._running), ahead, block):
            self._start_fetch(request)

    def _may_fetch(self, now: float) -> bool:
        if self._fetch or self.is_stopping or self.error:
            return False
        if now < self._fetch_at:
            self._alarm.set(self._fetch_at)
        return now >= self._fetch_at

    def _count_ahead(self, now: float) -> int:
        if self._prefetch.should_ask_limits(now, self._running):
            self._ask_limits()
        return self._prefetch.count(now, self._running)

    def _new_fetch(self, free: int, ahead: int, block: float) -> Request | None:
        count = fetch_count(free, len(self._ready), ahead)
        unanswered = len(self._answers.acks) + self._answers.unanswered
        if not count or self._ready_bytes >= _PREFETCH_BYTES_MAX or unanswered >= ACK_IDS_MAX:
            return None
        self._fetch_for_idle = max(free - len(self._ready), 0)
        return self._source.fetch(self._transport, count, block, self._timeout, worker=self._worker_name)

    def _start_fetch(self, request: Request) -> None:
        self._fetch = request
        if self._prefetch.has_tenants:
            # The ACKs go first, or jobs that have ended would still count against their tenants.
            self._answers.send_acks()
        self._transport.start(request, self._timeout, self._on_fetched)

    def _ask_limits(self) -> None:
        info = Request([b"QINFO", self._source.topic], Resend.READ)
        self._transport.start(info, self._timeout, self._on_limits)

    def _on_limits(self, info: Request) -> None:
        limits = limits_in(info.reply or {}, self._source.group or b"default")
        self._prefetch.note_limits(None if info.error and is_transient(info.error) else limits, clock())

    def _on_fetched(self, request: Request) -> None:
        self._fetch = None
        if request.error and not self.is_stopping:
            self._on_fetch_error(request.error)
        self._admit(request.reply or [], clock())

    def _admit(self, rows: list[Any], received_at: float) -> None:
        if any(row.get("tenant") for row in rows):
            self._prefetch.note_tenant()
        for index, row in enumerate(rows):
            if row["attempt"] > 1 and self._adopt(self._source.message(row)):
                continue
            self._ready.append((row, received_at, index >= self._fetch_for_idle))
            self._ready_bytes += len(row["body"])
            if self._idle:
                self._idle.popitem()[0].set()
        if self.is_stopping:
            self._return_unstarted()
        elif rows:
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
        if is_transient(error):
            log.warning("cannot fetch jobs of %r, and will try again: %s", shown(self._source.topic), error)
            self._fetch_at = clock() + _ERROR_PAUSE
            self._alarm.set(self._fetch_at)
        else:
            self.error = error

    def _on_alarm(self) -> None:
        if self._ready and clock() >= self._ready[0][1] + self._unstarted_for:
            self._end_wait_for_slot()
        if self._ready:
            self._alarm.set(self._ready[0][1] + self._unstarted_for)
        self._wake_held()
        self._fill()

    def _end_wait_for_slot(self) -> None:
        self._return_unstarted()

    def _return_unstarted(self) -> None:
        ready, self._ready, self._ready_bytes = self._ready, deque(), 0
        for row, _, _ in ready:
            self._give_back(row)

    def _give_back(self, row: Any) -> None:
        self._answers.nack(self._source.message(row), Nack(keep=True))

    def _after_reply(self) -> None:
        self._fill()
        self._note_progress()

    def _on_push(self, push: Any) -> None:
        source = self._source
        if not isinstance(push, list) or push[:3] != [b"removed", source.topic, source.group or b"default"]:
            return
        for lease in [lease for lease in self.leases() if lease.message.id == push[3]]:
            self._keeper.lose(lease, "it was removed")
        for entry in [entry for entry in self._ready if entry[0]["id"] == push[3]]:
            self._ready.remove(entry)
            self._ready_bytes -= len(entry[0]["body"])
            self._fill()
