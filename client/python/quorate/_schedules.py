"""Publishes a job once for each time of a schedule, however many workers know the schedule.

A key holds the rule and the next time. A *tick* is a message that becomes ready at this time. The
worker that gets it commits one transaction: it compares and sets the key, publishes the job and the
next tick, and acknowledges the tick. So a second tick for the same time does nothing, and any
worker may publish a tick that seems to be missing.

Only workers with the stored rule wait for ticks. So the consumers of the ticks show whether that
rule still has workers. docs/coding/writing-a-library.md has all steps, and the stored formats.
"""

import json
import logging
import re
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, TypeAlias
from zoneinfo import ZoneInfo

from ._arguments import Duration, millis, positive_seconds, shown
from ._errors import ClosedError, Error, TooLargeError, UsageError, is_transient
from ._io.multiplexer import Waits
from ._io.transport import Transport
from ._jobs.format import SCHEDULED_HEADER
from ._messages import Message, Source, ack_words, nack_words
from ._protocol.ports import clock
from ._protocol.request import Request, Resend
from ._protocol.routing import prefix_beside, tag_of, topic_name
from ._transaction import Transaction, exec_request

Rule: TypeAlias = dict[str, Any]

_WAIT_MAX = 120.0
_TICK_TTL_MS = 20_000
_CLOCKS_DIFFER_MS = 5000
# How far the data of two workers can disagree about a time zone.
_ZONES_DIFFER_MS = 3 * 3_600_000
_STEPS_MAX = (60, 24, 31, 12, 7)
_WEEKDAYS = {day: str(at) for at, day in enumerate(("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"))}
_TICK_LEASE = 5.0
_MISSING_AFTER_MS = 2000
_LAST_LOOK_MS = 1000
_CHECK_AFTER = 1.0
# A worker that commits or connects again is no consumer for a moment.
_IDLE_CHECKS = 3
_ERROR_PAUSE = 1.0
_BODY_BYTES_MAX = 8 << 20
_TOPIC_BYTES_MAX = 1020
# A day before the end of `datetime`, so that each time zone can show it.
_LATEST_MS = int(datetime(9999, 12, 31, tzinfo=UTC).timestamp()) * 1000
_NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}

log = logging.getLogger("quorate")


def make_rule(every: Duration | None, cron: str | None, zone: str) -> Rule:
    if every is not None and cron is None:
        if zone != "UTC":
            raise UsageError("every has no time zone; for a local time of day, use cron")
        return {"every": int(millis("every", positive_seconds("every", every)))}
    if every is not None or cron is None:
        raise UsageError("a schedule needs either every or cron")
    if not isinstance(zone, str):
        raise TypeError(f"timezone must be a name such as 'Europe/Berlin', not {type(zone).__name__}")
    fields = _NICKNAMES.get(cron.strip().lower(), cron).split()
    # Libraries disagree about a sixth field, and clients in other languages read this rule.
    if len(fields) != 5:
        raise UsageError(f"the cron expression {cron!r} needs five fields; for seconds, use every")
    rule = {"cron": _portable(fields), "timezone": zone}
    next_time(rule, round(datetime.now(UTC).timestamp() * 1000))
    return rule


def _portable(fields: list[str]) -> str:
    """Rewrites the terms about which cron libraries disagree. tests/data/cron.json has examples."""
    return " ".join(
        ",".join(_portable_term(term, at) for term in terms.split(",")) for at, terms in enumerate(fields)
    )


def _portable_term(term: str, field: int) -> str:
    if field == 4:
        term = re.sub(r"(?i)^([0-6]|[A-Z]{3})/", r"\1-7/", term)
        term = re.sub(r"(?i)^(?!SUN|0)(\w+)-SUN", r"\1-7", term)
        if "#" in term or term.upper().endswith("L"):
            term = re.sub(r"(?i)[A-Z]{3}", lambda day: _WEEKDAYS.get(day[0].upper(), day[0]), term)
        if days := re.fullmatch(r"(\d)-(\d)(#\d)", term):
            term = ",".join(f"{day}{days[3]}" for day in range(int(days[1]), int(days[2]) + 1)) or term
    term = re.sub(r"^/", "*/", term)
    return re.sub(r"(?<=/)\d+$", lambda step: str(min(int(step[0]), _STEPS_MAX[field])), term)


def next_time(rule: Rule, after_ms: int) -> int:
    """Returns the first time of the rule that is later than `after_ms`."""
    if "every" in rule:
        return int((after_ms // rule["every"] + 1) * rule["every"])
    if "cron" not in rule:
        raise UsageError(f"another worker has set the rule {rule}, which needs a newer client")
    try:
        from cronsim import CronSim, CronSimError
    except ImportError:
        raise UsageError("a cron expression needs the package cronsim: pip install cronsim") from None
    try:
        zone = UTC if rule["timezone"] == "UTC" else ZoneInfo(rule["timezone"])
    except KeyError, ValueError, OSError:
        advice = "use a name such as 'Europe/Berlin', and install tzdata if the system has no time zones"
        raise UsageError(f"the time zone {rule['timezone']!r} is unknown; {advice}") from None
    try:
        after = datetime.fromtimestamp(after_ms // 1000, zone)
        is_fixed = not any(field.startswith("*") for field in rule["cron"].split()[:2])
        # During the second pass of a repeated hour, the first result may lie in the first pass.
        for time in CronSim(rule["cron"], after) if is_fixed else _times_on_the_clock(rule["cron"], after):
            if (time_ms := round(time.timestamp() * 1000)) > after_ms:
                return time_ms
    except CronSimError as error:
        raise UsageError(f"the cron expression {rule['cron']!r} is invalid: {error}") from None
    raise UsageError(f"the cron expression {rule['cron']!r} has no next run")


def time_after_run(rule: Rule, due_ms: int, now_ms: int) -> int:
    """Skips the own time for the same run, if other time-zone data has given `due_ms`."""
    next_ms = next_time(rule, max(now_ms, due_ms))
    gap_ms = next_ms - due_ms
    if _has_zone(rule) and gap_ms <= _ZONES_DIFFER_MS and next_time(rule, due_ms - gap_ms - 1) == next_ms:
        return next_time(rule, next_ms)
    return next_ms


def _latest_next_time(rule: Rule, now_ms: int) -> int:
    """By other time-zone data, the run of the first time may be over."""
    first_ms = next_time(rule, now_ms + _CLOCKS_DIFFER_MS)
    return next_time(rule, first_ms) if _has_zone(rule) else first_ms


def _has_zone(rule: Rule) -> bool:
    return bool(rule.get("timezone", "UTC") != "UTC")


def _times_on_the_clock(cron: str, after: datetime) -> Iterator[datetime]:
    """Yields each moment at which the local clock matches, from `after` or a little earlier.

    cronsim gets no zone, because it errs where a clock skips midnight or moves by half an hour.
    """
    from cronsim import CronSim

    until_second_pass = timedelta(seconds=after.replace(fold=1).timestamp() - after.timestamp())
    repeated: list[datetime] = []
    for local in CronSim(cron, after.replace(tzinfo=None) - until_second_pass):
        first, second = (local.replace(tzinfo=after.tzinfo, fold=fold) for fold in (0, 1))
        while repeated and repeated[0].timestamp() < first.timestamp():
            yield repeated.pop(0)
        if first.timestamp() <= second.timestamp():  # Otherwise the clock skips this time.
            yield first
        if first.timestamp() < second.timestamp():
            repeated.append(second)


@dataclass(frozen=True)
class Schedule:
    """A schedule as the cluster stores it. It has `every`, in seconds, or `cron`."""

    name: str
    next: datetime
    """A time after the year 9999 is given as the last day of that year."""
    every: float | None
    cron: str | None
    timezone: str


async def list_schedules(send: Callable[[list[bytes]], Awaitable[Any]], topic: bytes) -> list[Schedule]:
    prefix = Plan(topic, b"", {}, None).key
    pattern = re.sub(rb"([][\\*?])", rb"\\\1", prefix) + b"*"
    found: set[bytes] = set()
    cursor = None
    while cursor != b"0":
        cursor, page = await send([b"SCAN", cursor or b"0", b"MATCH", pattern, b"COUNT", b"1000"])
        found.update(page)
    keys = sorted(found)
    pairs = zip(keys, await send([b"MGET", *keys]) if keys else (), strict=True)
    return [_stored_schedule(key[len(prefix) :], value) for key, value in pairs if value]


def _stored_schedule(name: bytes, value: bytes) -> Schedule:
    rule, due_ms = _parse(value)
    rule, due = rule or {}, datetime.fromtimestamp(min(due_ms, _LATEST_MS) / 1000, UTC)
    every = rule["every"] / 1000 if "every" in rule else None
    text = name.decode(errors="surrogateescape")
    return Schedule(text, due, every, rule.get("cron"), rule.get("timezone", "UTC"))


@dataclass(frozen=True)
class Plan:
    topic: bytes
    name: bytes
    rule: Rule
    body: bytes | None
    overlap: bool = True
    is_json: bool = False
    headers: dict[str, int] | None = None
    """Only the schedule of a task has these. Its jobs also get their planned time."""

    def __post_init__(self) -> None:
        if {tag_of(self.key), tag_of(topic_name(self.ticks))} != {tag_of(topic_name(self.topic))}:
            raise UsageError("a topic with a schedule needs a tag such as {shop}, or a name without braces")
        # The key is three bytes longer, and may be four.
        if (excess := len(self.ticks) - _TOPIC_BYTES_MAX) > 0:
            raise TooLargeError(f"TOOBIG shorten the schedule's name or topic by {excess} bytes", "TOOBIG")
        if (size := len(self.body or b"")) > _BODY_BYTES_MAX:
            raise TooLargeError(f"TOOBIG the schedule's body has {size} bytes; the limit is 8 MiB", "TOOBIG")

    @property
    def key(self) -> bytes:
        return prefix_beside(self.topic) + b":schedule:" + self.name

    @property
    def ticks(self) -> bytes:
        return prefix_beside(self.topic) + b":ticks:" + self.name


class Ticker:
    """Handles the ticks of one schedule in one worker."""

    def __init__(self, transport: Transport, schedule: Plan, timeout: float, waits: Waits) -> None:
        self._waits = waits
        self._transport = transport
        self._schedule = schedule
        self._timeout = timeout
        self._source = Source(schedule.ticks, lease=_TICK_LEASE)
        self._event = waits.event()
        self._fetch: Request | None = None
        self._tick: Message | None = None
        self._is_stopped = False
        self._is_installed = False
        self._covered_until_ms: int | None = None
        """While another rule is stored: later times of the own rule have had no job."""
        self._idle_checks = 0

    def stop(self) -> None:
        self._is_stopped = True
        self._event.set()
        if self._fetch:
            self._transport.abandon(self._fetch)

    async def run(self) -> None:
        try:
            await self._run_until_stopped()
        finally:
            self._give_back(self._tick)

    def _give_back(self, tick: Message | None) -> None:
        """Otherwise the other workers would wait for the end of its lease."""
        if tick:
            self._transport.clean_up(Request(nack_words(tick, keep=True), Resend.REPEAT), self._timeout)

    async def _run_until_stopped(self) -> None:
        while not self._is_stopped:
            try:
                self._tick = await self._step(self._tick)
            except ClosedError:
                return
            except Error as error:
                # A schedule that has begun must not end its worker, whose other jobs may be fine.
                if not self._is_installed and not is_transient(error):
                    raise
                if not self._is_stopped:
                    log.warning("the schedule %r is delayed: %s", shown(self._schedule.name), error)
                    self._tick, self._idle_checks = None, 0
                    await self._event.wait(clock() + _ERROR_PAUSE)

    async def _step(self, tick: Message | None) -> Message | None:
        """Handles a tick, or waits for one and returns it."""
        value, version, *_ = await self._send([b"GETV", self._schedule.key])
        # The clock of this machine may be wrong.
        whole, micros = await self._send([b"TIME"])
        now_ms = int(whole) * 1000 + int(micros) // 1000
        rule, due_ms = _parse(value)
        transaction = Transaction().watch(self._schedule.key, version)
        if rule is None or (rule != self._schedule.rule and not self._is_installed):
            await self._install(transaction, due_ms, now_ms, now_ms)
            return tick
        # A clock that was ahead has set this time. Two clocks must say so, or jobs could repeat.
        latest_ms = max(now_ms, round(datetime.now(UTC).timestamp() * 1000))
        if due_ms > _latest_next_time(rule, latest_ms):
            await self._store(transaction, rule, next_time(rule, latest_ms))
            return tick
        if rule != self._schedule.rule:
            self._give_back(tick)
            await self._stand_by(transaction, rule, due_ms, now_ms)
            return None
        self._covered_until_ms = None
        if tick is None:
            if not self._is_installed or now_ms >= due_ms + _MISSING_AFTER_MS:
                await self._commit(self._add_tick(transaction, due_ms))
            self._is_installed = True
            return await self._wait_for_tick(max(due_ms - now_ms, 0))
        if tick.body != b"%d" % due_ms:
            await self._send(ack_words([tick]))
            return None
        body = self._schedule.body
        due = datetime.fromtimestamp(due_ms / 1000, UTC).isoformat(timespec="milliseconds")
        if self._schedule.is_json:
            due = json.dumps(due)
        unique = None if self._schedule.overlap else b"schedule:" + self._schedule.name
        headers = self._schedule.headers and {**self._schedule.headers, SCHEDULED_HEADER: due_ms}
        transaction.ack(tick).publish(
            self._schedule.topic, due if body is None else body, unique=unique, headers=headers
        )
        return None if await self._store(transaction, rule, time_after_run(rule, due_ms, now_ms)) else tick

    async def _stand_by(self, transaction: Transaction, rule: Rule, due_ms: int, now_ms: int) -> None:
        """Watches another rule, and replaces it when its workers have left."""
        if self._covered_until_ms is None or next_time(rule, self._covered_until_ms) < due_ms:
            # That rule is new, or has given a job since the last look.
            self._covered_until_ms, self._idle_checks = now_ms, 0
        groups = (await self._send([b"QINFO", self._schedule.ticks]) or {}).get("groups", ())
        has_workers = any(group["waiting"] or group["unacknowledged"] for group in groups)
        self._idle_checks = 0 if has_workers else self._idle_checks + 1
        if self._idle_checks >= _IDLE_CHECKS:
            await self._install(transaction, due_ms, now_ms, self._covered_until_ms)
        else:
            await self._event.wait(clock() + _CHECK_AFTER)

    async def _install(self, transaction: Transaction, due_ms: int, now_ms: int, after_ms: int) -> None:
        """Stores the own rule. A job that the stored rule owes stays due."""
        rule = self._schedule.rule
        await self._store(transaction, rule, due_ms if 0 < due_ms <= now_ms else next_time(rule, after_ms))

    async def _wait_for_tick(self, due_in_ms: int) -> Message | None:
        # The last look finds a new rule before the own time has passed, so that this is not lost.
        is_far = due_in_ms > 2 * _LAST_LOOK_MS
        wait = (due_in_ms - _LAST_LOOK_MS if is_far else due_in_ms + _MISSING_AFTER_MS) / 1000
        self._fetch = self._source.fetch(self._transport, 1, min(wait, _WAIT_MAX), self._timeout)
        if self._is_stopped:
            return None
        return next(iter(self._source.messages(await self._waits.send(self._fetch, self._timeout))), None)

    async def _store(self, transaction: Transaction, rule: Rule, due_ms: int) -> bool:
        transaction.set(self._schedule.key, json.dumps({"rule": rule, "next": due_ms}))
        return await self._commit(self._add_tick(transaction, due_ms))

    def _add_tick(self, transaction: Transaction, due_ms: int) -> Transaction:
        return transaction.call(
            "PUB", self._schedule.ticks, due_ms, "AT", due_ms, "UNIQUE", due_ms, "TTL", _TICK_TTL_MS
        )

    async def _commit(self, transaction: Transaction) -> bool:
        """Returns False if the key has changed. That makes a repetition safe without a session."""
        request = exec_request(transaction, Resend.READ).in_database_0()
        return await self._waits.send(request, self._timeout) is not None

    async def _send(self, words: list[bytes]) -> Any:
        return await self._waits.send(Request(words, Resend.READ).in_database_0(), self._timeout)


def _parse(value: bytes | None) -> tuple[Rule | None, int]:
    if value is None:
        return None, 0
    try:
        state = json.loads(value)
        rule = dict(state["rule"])
        if rule.get("every", 1) < 1 or ("cron" in rule and not rule["cron"] + rule["timezone"]):
            raise ValueError
        return rule, int(state["next"])
    except ValueError, TypeError, KeyError:
        raise UsageError("the key of the schedule holds something other than a schedule; delete it") from None
