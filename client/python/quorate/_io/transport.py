"""The channels and the runtime of one client in one process."""

import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from .._errors import ClosedError, Error, UnavailableError
from .._protocol.brake import Brake
from .._protocol.channel import WAITS_MAX, Channel
from .._protocol.ports import clock
from .._protocol.request import Request
from .._protocol.url import Url
from .leader_watch import LeaderWatch
from .runtime import Event, Runtime

log = logging.getLogger("quorate")


class Transport:
    def __init__(self, url: Url, runtime: Runtime) -> None:
        if len(url.addresses) == 1 or not runtime.may_outlast_calls():
            url = replace(url, prefer="first")
        self.runtime = runtime
        self.database = url.database
        self.is_closed = False
        """It needs the mutex, because only then is it true in a forked child."""
        self.on_push: list[Callable[[Any], None]] = []
        self.on_disconnect: list[Callable[[], None]] = []
        self.run_numbers: set[int] = set()
        """Each worker or app that runs has one, for its name in QSERVE."""
        self._url = url
        self._channels: list[Channel] = []
        self._wait_brake = Brake()
        self._cleanups: set[Request] = set()
        self._closers: list[Event] = []
        first = self._add_channel()
        self._leader_watch = LeaderWatch(url, runtime, first, self.start) if first.seeks_leader else None
        runtime.on_interrupt = self._reset
        runtime.on_fork = self._forget_after_fork

    @property
    def shards(self) -> int:
        """The number of shards; 1 before the first write."""
        return self._channels[0].shards if self._channels else 1

    def has(self, request: Request) -> bool:
        """True while it is under way. A signal handler that raises can cut its `on_done` short."""
        return self._channel_of(request) is not None

    def has_same_nodes(self, other: Transport) -> bool:
        return not set(self._url.addresses).isdisjoint(other._url.addresses)

    def has_same_user(self, other: Transport) -> bool:
        return other is self or (self._url.login == other._url.login and self.has_same_nodes(other))

    def event(self) -> Event:
        return self.runtime.event()

    async def send(self, request: Request, timeout: float) -> Any:
        """Returns the reply. The time that the command may wait is added to `timeout`."""
        try:
            with self.runtime.mutex:
                self._submit(request, timeout)
            await self.runtime.wait(request)
            if not request.is_done:
                self.abandon(request)
        except BaseException:
            self.abandon(request)
            if request.undo and request.is_done and request.error is None:
                request.undo(request.reply)
            raise
        return request.result()

    async def send_all(self, requests: list[Request], timeout: float) -> None:
        """Sends requests without `undo` together, and returns when each has its result."""
        try:
            with self.runtime.mutex:
                self._submit_all(requests, timeout)
            await self._wait_for_all(requests)
        finally:
            self._abandon_all(requests)

    def send_early(self, request: Request, timeout: float) -> None:
        """Sends a read, for which the caller may wait later with `Runtime.wait`."""
        request.on_done = lambda _: None  # The channel then ends it at its deadline.
        with self.runtime.mutex:
            self._submit(request, timeout)

    def start(self, request: Request, timeout: float, on_done: Callable[[Request], None]) -> None:
        """Sends a request without waiting. `on_done` runs under the mutex, perhaps at once."""

        def finish(request: Request) -> None:
            self.runtime.background_requests -= 1
            request.on_done = None
            on_done(request)

        with self.runtime.mutex:
            request.on_done = finish
            self.runtime.background_requests += 1
            self._submit(request, timeout)

    def clean_up(
        self, request: Request, timeout: float, then: Callable[[Request], None] | None = None
    ) -> None:
        """Like `start`, for a request that returns a lock or a message. `settle` waits for it."""

        def finish(request: Request) -> None:
            if request.error:
                log.debug("%s failed: %s", request.words[0].decode(), request.error)
            if then:
                then(request)
            self._cleanups.discard(request)
            for event in self._closers:
                event.set()

        with self.runtime.mutex:
            self._cleanups.add(request)
            self.start(request, timeout, finish)

    def abandon(self, request: Request, error: Error | None = None) -> None:
        """Ends a request at once, also before it is sent. A late reply goes to its `undo`."""
        with self.runtime.mutex:
            if channel := self._channel_of(request):
                channel.expire(request, error)
                if request.undo:
                    self.runtime.watch_while(self._expects_late_reply)
            if not request.is_done:
                request.end_unsent(error or UnavailableError("the request was withdrawn"))

    def end_wait(self, request: Request) -> None:
        with self.runtime.mutex:
            if channel := self._channel_of(request):
                channel.end_wait(request)

    async def settle(self, deadline: float) -> None:
        """Waits for the requests of `clean_up`."""
        event = self.runtime.event()
        with self.runtime.mutex:
            self._closers.append(event)
        try:
            await self._wait_for_cleanups(event, deadline)
        finally:
            with self.runtime.mutex:
                self._closers.remove(event)

    def close_sessions(self) -> None:
        with self.runtime.mutex:
            for channel in self._channels:
                channel.close_sessions()

    def close(self) -> None:
        with self.runtime.mutex:
            self.is_closed = True
            for channel in self._channels:
                channel.close()
            if self._leader_watch:
                self._leader_watch.close()
            self.runtime.close()

    def _expects_late_reply(self) -> bool:
        return any(channel.expects_late_reply() for channel in self._channels)

    def _channel_of(self, request: Request) -> Channel | None:
        for channel in self._channels:
            if request in channel:
                return channel
        return None

    async def _wait_for_cleanups(self, event: Event, deadline: float) -> None:
        while self._is_cleaning_up() and clock() < deadline:
            await event.wait(deadline)

    def _is_cleaning_up(self) -> bool:
        with self.runtime.mutex:
            return any(map(self.has, self._cleanups))

    def _forget_after_fork(self) -> None:
        """In the child: makes later requests fail, without a word to the parent's connections."""
        self.is_closed = True
        self._channels = []
        self._leader_watch = None

    def _submit_all(self, requests: list[Request], timeout: float) -> None:
        for request in requests:
            self._submit(request, timeout, flushes=request is requests[-1])

    async def _wait_for_all(self, requests: list[Request]) -> None:
        for request in requests:
            if not request.is_done:
                await self.runtime.wait(request)

    def _abandon_all(self, requests: list[Request]) -> None:
        # From the end, because each of these calls sends the requests that are still queued.
        for request in reversed(requests):
            if not request.is_done:
                self.abandon(request)

    def _submit(self, request: Request, timeout: float, *, flushes: bool = True) -> None:
        if request.is_done:
            return
        if self.is_closed:
            request.end_unsent(ClosedError("the client is closed"))
            return
        if request.words[0] == b"FETCH":
            self.runtime.is_consumer = True
        self.runtime.attend()
        request.wait_until = clock() + request.wait
        request.deadline = request.wait_until + timeout
        channel = self._channels[0]
        if request.wait and len(channel.waits) >= WAITS_MAX:
            with_room = (channel for channel in self._channels if len(channel.waits) < WAITS_MAX)
            channel = next(with_room, None) or self._add_channel()
        try:
            if self._leader_watch:
                self._leader_watch.before(request)
            channel.submit(request)
            if flushes:
                channel.flush()
        except BaseException:
            channel.reset()
            raise

    def _add_channel(self) -> Channel:
        channel = Channel(self._url, self.runtime, self._pushed, self._disconnected, self._wait_brake)
        self._channels.append(channel)
        return channel

    def _pushed(self, push: Any) -> None:
        for listener in list(self.on_push):
            listener(push)

    def _disconnected(self) -> None:
        for listener in list(self.on_disconnect):
            listener()

    def _reset(self) -> None:
        for channel in self._channels:
            channel.reset()
