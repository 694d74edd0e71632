"""Runs a *suspect*, a job whose workers have crashed, alone in its process.

The cluster makes a job a dead letter after a crash only if its worker had declared it ALONE. All
apps of the process share one line of suspects, and start no job while it has any.

Invariant: a job is declared only while it is first in the line, and no other job has a slot.
"""

import math
import os
from contextlib import suppress
from typing import Protocol

from .._errors import Error, is_transient
from .._io.runtime import Runtime
from .._protocol.ports import Alarm, clock
from .._protocol.request import Request, Resend
from .lease import JobLease

# How long a suspect of the first degree holds the other jobs up, before and after its start.
_PATIENCE = 10.0
# The other apps can have other threads and event loops, so they are polled.
_LOOK_INTERVAL = 0.02


class App(Protocol):
    runtime: Runtime
    is_stopping: bool

    def jobs_in_slots(self) -> set[JobLease]: ...

    def review(self) -> None: ...


apps: set[App] = set()
line: list[Suspect] = []


class Suspect:
    def __init__(self, lease: JobLease, app: App, timeout: float) -> None:
        self.lease = lease
        self.app = app
        self._transport = lease.keeper.transport
        self._timeout = timeout
        self._patience = _PATIENCE if lease.row["suspect"] < 2 else math.inf
        self._is_declared = False
        self._is_sharing = False
        self._alarm: Alarm | None = None

    async def get_alone(self) -> None:
        """Also returns at the end of its patience, at a stop, and if the job is lost."""
        runtime, until = self.app.runtime, math.inf
        while not (self.lease.loss or self.app.is_stopping or clock() >= until):
            with runtime.mutex:
                if self not in line and not self.lease.loss:
                    line.append(self)
                    _review_apps()
                is_first = line[:1] == [self] and not self._is_sharing
            if is_first and _only_suspects_have_slots():
                await self._declare()
                return
            if is_first:
                until = min(until, clock() + self._patience)
            await runtime.event().wait(clock() + _LOOK_INTERVAL)
        with runtime.mutex:
            self.share()

    def share(self) -> None:
        """Lets other jobs start when the cluster knows of that. It needs the mutex."""
        if self._alarm:
            self.app.runtime.drop_alarm(self._alarm)
        if not self._is_declared:
            self.leave()
        elif not self._is_sharing:
            self._is_sharing = True
            self._transport.clean_up(self._request(b"SHARED"), self._timeout, self._on_shared)

    def leave(self) -> None:
        if self in line:
            line.remove(self)
            _review_apps()

    async def _declare(self) -> None:
        runtime = self.app.runtime
        self._is_declared = True
        # After an error, the job runs alone all the same.
        with suppress(Error):
            if not await self._transport.send(self._request(b"ALONE"), self._timeout):
                with runtime.mutex:
                    self.lease.keeper.lose(self.lease, "it was removed, or its lease has ended")
        with runtime.mutex:
            if self in line:
                self._alarm = runtime.alarm(self.share)
                self._alarm.set(clock() + self._patience)

    def _on_shared(self, request: Request) -> None:
        self._is_sharing = False
        self._is_declared = bool(request.error and is_transient(request.error) and not self.lease.loss)
        self.share()

    def _request(self, option: bytes) -> Request:
        return Request([*self.lease.renewal_words(), option], Resend.READ)


def forget(app: App) -> None:
    """The client of an app that has ended may never get another reply."""
    apps.discard(app)
    for suspect in line.copy():
        if suspect.app is app:
            suspect.leave()


def _only_suspects_have_slots() -> bool:
    waiting = {suspect.lease for suspect in line.copy()}
    for app in apps.copy():
        with app.runtime.mutex:
            if not app.jobs_in_slots() <= waiting:
                return False
    return True


def _review_apps() -> None:
    for app in apps.copy():
        app.runtime.call_soon(app.review)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=apps.clear)
    os.register_at_fork(after_in_child=line.clear)
