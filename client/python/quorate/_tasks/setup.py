"""Gives the topic of a task its settings, and again when QDEL or a restore has removed them."""

import logging
import math
import shlex
from collections.abc import Iterable
from typing import Any

from .._arguments import shown, word
from .._errors import AuthError, Error, RefusedError, UnavailableError, lacks_room
from .._io.runtime import Event
from .._io.transport import Transport
from .._protocol.ports import clock
from .._protocol.request import Request, Resend
from .task import Retention

_EVENTS_MAX = 64 << 20
# How long a check counts for a topic that never shows its retention.
_TRUSTED_FOR = 1.0

log = logging.getLogger("quorate")


class TopicSetup:
    def __init__(self, transport: Transport, needed: Retention) -> None:
        self._transport = transport
        self._runtime = transport.runtime
        self._needed = needed
        self._checked_at = -math.inf
        """When the last check has begun, if it has succeeded."""
        self._seen: object = None
        """The field `retention` at that check."""
        self._waiting: list[Event] | None = None
        """While a check runs: the other callers that wait for it."""
        self._has_warned = False

    @property
    def is_done(self) -> bool:
        return self._checked_at > -math.inf

    def is_current(self, retention: list[int] | None) -> bool:
        """Takes that field of a delivery, or of the reply to PUB."""
        if retention is None:
            # A topic that an operator has prepared without ATLEAST never shows its retention.
            return self._seen is None and clock() < self._checked_at + _TRUSTED_FOR
        times_ms = retention if self._needed.has_history else retention[:1]
        return self.is_done and (retention == self._seen or min(times_ms) >= self._needed.keep_ms)

    async def ensure(self, timeout: float, since: float | None = None) -> None:
        """Returns after a check that has begun after `since`, by default in the last second."""
        now = clock()
        since, until = now - _TRUSTED_FOR if since is None else since, now + timeout
        while self._checked_at < since:
            if clock() >= until:
                raise UnavailableError(f"the topic {shown(self._needed.topic)!r} was not set up in time")
            await self._check_or_wait(until)

    def ask(self, timeout: float) -> Request:
        """Sends QINFO for `repair`, and does not wait."""
        request = Request([b"QINFO", self._needed.topic], Resend.READ)
        self._transport.send_early(request, timeout)
        return request

    async def repair(self, asked: Request, timeout: float) -> None:
        if not asked.is_done:
            await self._runtime.wait(asked)
        info = asked.reply
        if not (info and self._suffices(info) and ("retention" in info or self._seen is None)):
            await self.ensure(timeout, clock())

    def warn(self, error: Error) -> None:
        log.warning("the topic of the task %r is not set up yet: %s", shown(self._needed.topic), error)

    async def _check_or_wait(self, until: float) -> None:
        own: list[Event] = []
        try:
            with self._runtime.mutex:
                waiting = self._waiting = own if self._waiting is None else self._waiting
                waiting.append(event := self._runtime.event())
            await (self._check(until) if waiting is own else event.wait(until))
        finally:
            with self._runtime.mutex:
                if self._waiting is own:
                    self._waiting = None
            _wake(own)

    async def _check(self, until: float) -> None:
        """The last check counts meanwhile. Otherwise each new job would ask for another."""
        begun_at = clock()
        try:
            # A read comes first, because QSET writes to the disks.
            info = await self._info(until)
            if not (info and "retention" in info and self._suffices(info)):
                info = await self._set(until)
        except BaseException:
            self._checked_at = -math.inf
            raise
        if info:
            self._warn_of_history(info)
        self._seen, self._checked_at = info.get("retention") if info else [], begun_at

    async def _set(self, until: float) -> Any:
        """Returns the reply to QINFO after the change."""
        topic, keep = self._needed.topic, word(self._needed.keep_ms)
        history = [b"HISTORY", word(_EVENTS_MAX), keep] if self._needed.has_history else []
        words = [b"QSET", topic, b"DEDUP", keep, *history, b"ONEXPIRY", b"DEAD", b"ATLEAST"]
        # A repetition is harmless. As a write, it could make a caller doubt an unsent job.
        setting = Request(words, Resend.READ)
        setting.reports_full_disk = True
        refusal = None
        try:
            await self._transport.send(setting, until - clock())
        except RefusedError as error:
            if error.code != "NOPERM" and not lacks_room(error):
                raise
            refusal = error
        info = await self._info(until)
        if refusal and not (info and self._suffices(info)):
            if lacks_room(refusal):
                raise refusal
            command = shlex.join(["quorate", *map(shown, words)])
            raise AuthError(
                f"{refusal}; to set up the task's topic, ask an admin to run: {command}", "NOPERM"
            )
        return info

    async def _info(self, until: float) -> Any:
        """Returns None also for a sender that may only write."""
        try:
            return await self._transport.send(
                Request([b"QINFO", self._needed.topic], Resend.READ), until - clock()
            )
        except AuthError:
            return None

    def _suffices(self, info: dict[str, Any]) -> bool:
        times_ms = [info["dedup"]]
        if self._needed.has_history and not info.get("history_off"):
            times_ms.append(info["history"][1] if info.get("history") else 0)
        return bool(min(times_ms) >= self._needed.keep_ms and info.get("on_expiry") == b"dead")

    def _warn_of_history(self, info: dict[str, Any]) -> None:
        history, is_needed = info.get("history"), self._needed.has_history
        if history and not is_needed:
            text = "has history=False, but its topic has a history, which keeps the bodies of its jobs"
        elif is_needed and not history:
            text = "keeps no history, because an operator has switched it off; results stay in memory instead"
        elif history and history[0] < _EVENTS_MAX:
            text = f"may lose results before keep has elapsed: its history holds only {history[0]} events"
        else:
            return
        if not self._has_warned:
            self._has_warned = True
            log.warning("the task %r %s", shown(self._needed.topic), text)


class TopicChecks:
    """The reads that were sent beside one write."""

    def __init__(self, asked: dict[TopicSetup, Request], timeout: float) -> None:
        self._asked = asked
        self._timeout = timeout

    async def finish(self, *, raises: bool = False) -> None:
        """After the write it only warns, because an error would say that nothing is stored."""
        asked, self._asked = self._asked, {}
        for setup, request in asked.items():
            try:
                await setup.repair(request, self._timeout)
            except Error as error:
                if raises:
                    raise
                setup.warn(error)


class TopicSetups:
    """Those of one client."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._setups: dict[Retention, TopicSetup] = {}

    def of(self, needed: Retention) -> TopicSetup:
        return self._setups.get(needed) or self._setups.setdefault(
            needed, TopicSetup(self._transport, needed)
        )

    async def before_write(
        self, needs: Iterable[Retention], commands: Iterable[list[bytes]], timeout: float
    ) -> TopicChecks:
        """Precedes a spawn or a transaction, whose reply would not show a QDEL."""
        setups = [self.of(needed) for needed in needs]
        checks = TopicChecks({setup: setup.ask(timeout) for setup in setups if setup.is_done}, timeout)
        for setup in setups:
            if not setup.is_done:
                await setup.ensure(timeout)
        # Without the settings, a job whose TTL ends would be dropped.
        if any(b"TTL" in words[3:] for words in commands):
            await checks.finish(raises=True)
        return checks


def _wake(events: list[Event]) -> None:
    for event in events:
        event.set()
