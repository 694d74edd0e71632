"""Follows and steers one job by its id. The blocking `JobHandle` wraps the same code."""

import contextlib
import functools
import logging
import math
from datetime import datetime
from typing import Any, Literal, NamedTuple

from .._arguments import Duration, Name, date_option, job_flags, seconds, shown, word
from .._core import Core
from .._errors import (
    AuthError,
    Error,
    JobFailedError,
    JobGoneError,
    TooLargeError,
    UnavailableError,
)
from .._observers import WAIT_MAX
from .._protocol.ports import clock
from .._protocol.request import waiting
from .._protocol.routing import request_for
from .._worker.mistakes import current_job
from .format import EVENT_RESULT_BYTES_MAX, TIMED_OUT, decode_value, encode_value, progress_key, result_key
from .history import JobEvent, job_event, newest_event, rows
from .info import JobInfo, StoredState, job_info

# A timeout that is almost over still gives a read this time.
_READ_WITHIN_MIN = 1.0
_GONE = "it was removed, has expired or is unknown, or its result has expired or was never stored"
_ENDS = {
    "done": "it was done at {}",
    "dead": "it became a dead letter at {}, which is no longer there",
    "removed": "it was removed at {}",
    "expired": "it expired at {}",
}

log = logging.getLogger("quorate")


class _Sight(NamedTuple):
    """The stored result, or else the reply to QGET."""

    result: bytes | None
    job: Any = None


class AsyncJobHandle:
    """A job as its caller sees it, from `submit`, `job` or `find_job` of an `AsyncClient`."""

    def __init__(
        self, core: Core, timeout: float, topic: bytes, id: int, duplicate: bool | None = None
    ) -> None:
        self._core = core
        self._timeout = timeout
        self._topic = topic
        self._id = id
        self._duplicate = duplicate

    def __repr__(self) -> str:
        return f"<{self._label()}>"

    @property
    def id(self) -> int:
        """Names the job for life. With it, `job` of any client returns a handle."""
        return self._id

    @property
    def topic(self) -> bytes:
        """The topic to which the job was published."""
        return self._topic

    @property
    def duplicate(self) -> bool | None:
        """True if this is an earlier job with the same `name`, `id` or `unique`.

        It is None for a handle that is not from `submit`.
        """
        return self._duplicate

    async def result(self, timeout: Duration | None = None) -> Any:
        """Waits for the value that the handler has returned, also through retries and outages.

        Raises `JobFailedError` for a dead letter, and `JobGoneError` if there is neither a job nor
        a result. After `timeout`, it raises the built-in `TimeoutError`, and the job goes on.

        A handler that has waited here for 10 s lends its slot to the other tasks of its app.
        """
        return decode_value(await self._stored_result(timeout))

    async def progress(self) -> Any:
        """Returns the last value of `job.set_progress`, or None."""
        stored = await self._send([b"GET", progress_key(self._topic, self._id)])
        return None if stored is None else decode_value(stored)

    async def state(self) -> StoredState | Literal["done", "gone"]:
        """Returns ready, delayed, leased, dead, done or gone.

        A job is done for as long as its result or the history of its topic shows that.
        """
        # In the other order, a job that commits between the reads would seem to be gone.
        row = await self._send(self._get_without_body())
        if await self._send([b"EXISTS", result_key(self._topic, self._id)]):
            return "done"
        if row:
            return job_info(row).state
        return "done" if await self._newest_event(math.inf, b"OUTCOME", b"done") else "gone"

    async def info(self) -> JobInfo | None:
        """Returns the job with its state, reason and body, or None if it is done or gone."""
        row = await self._send([b"QGET", self._topic, word(self._id)])
        return job_info(row) if row else None

    async def history(
        self, *, since: datetime | None = None, until: datetime | None = None
    ) -> list[JobEvent]:
        """Returns the failures and the end of the job, the newest first.

        There are none without `history` of `configure_topic`.
        """
        options = [b"JOB", word(self._id), *date_option(b"SINCE", since), *date_option(b"UNTIL", until)]
        events = rows(self._send, b"QHISTORY", self._topic, options)
        return [job_event(row) async for row in events]

    async def cancel(
        self, *, forget_id: bool = False, children: bool | None = None, dead_children: bool | None = None
    ) -> bool:
        """Removes the job, so that no handler can commit it. Returns False if it is not there.

        Its children go with it, and theirs, unless they are done. No handler undoes anything. With
        more than about 40,000 of them, a child that is spawned meanwhile can stay. `children=False`
        leaves them all, and `children=True` without `dead_children` leaves the dead letters.

        With `forget_id`, its `name` or `id` can be used again at once.
        """
        dead_children = children is None if dead_children is None else dead_children
        children = children is not False
        try:
            count = await self._remove(children=children, dead_children=dead_children, forget_id=forget_id)
        except TooLargeError:
            if not (children or dead_children):
                raise
            count = await self._remove_one_by_one(forget_id, dead_children=dead_children)
        if count:
            # The job is removed, also if its progress has to expire by itself.
            with contextlib.suppress(Error):
                await self._send([b"DEL", progress_key(self._topic, self._id)], clock())
        return bool(count)

    async def signal(self, name: Name, value: object = None) -> bool:
        """Gives a value to the `wait_for` with this name, or ends such a `sleep`, also in advance.

        Returns False if the name has a value already, or its time is over. Raises `JobGoneError` if
        the job is done or gone.
        """
        stored = encode_value(value)
        self._core.values.check("signal", value)
        return await self._signal(name, stored)

    async def time_out(self, name: Name) -> bool:
        """Like `signal`, but the `wait_for` raises `WaitTimeoutError`. So a test need not wait."""
        return await self._signal(name, TIMED_OUT)

    async def retry(self, *, children: bool = True) -> bool:
        """Makes a delayed job or a dead letter ready now. Returns False if nothing will run again.

        Its failed children run again too, and theirs, unless their parent has caught the failure,
        or `children` is False. No finished child is repeated.
        """
        return bool(await self._send([b"QRETRY", self._topic, word(self._id), *job_flags(children=children)]))

    async def _remove(self, *, children: bool = False, dead_children: bool = False, forget_id: bool) -> int:
        flags = job_flags(children=children, forget_id=forget_id, dead_children=dead_children)
        return int(await self._send([b"QREMOVE", self._topic, word(self._id), *flags]))

    async def _remove_one_by_one(self, forget_id: bool, *, dead_children: bool) -> int:
        """Removes a family that is too large for one command."""
        entries = await self._send([b"QSTEPS", self._topic, word(self._id), b"MAXBODY", b"0"])
        count = await self._remove(forget_id=forget_id)
        states = (b"open", b"failed") if dead_children else (b"open",)
        for entry in entries or ():
            if entry["kind"] == b"child" and entry["state"] in states:
                child = AsyncJobHandle(self._core, self._timeout, entry["topic"], entry["id"])
                await child.cancel(children=True, dead_children=dead_children)
        return count

    async def _signal(self, name: Name, stored: bytes) -> bool:
        return await self._send_signal([b"QSIGNAL", self._topic, word(self._id), word(name), stored])

    async def _send_signal(self, words: list[bytes]) -> bool:
        reply = await self._send(words)
        if reply is None:
            closed = ", or has closed its inbox" if words[5:] == [b"INBOX"] else ""
            raise await self._gone(f"it is done, was removed, has expired or is unknown{closed}", math.inf)
        return bool(reply)

    async def _stored_result(self, timeout: Duration | None) -> bytes:
        until = clock() + (math.inf if timeout is None else seconds("timeout", timeout))
        job = current_job.get()
        if job and not job.has_handler_ended:
            return await job.lend_during(self._result_until(until))
        return await self._result_until(until)

    async def _result_until(self, until: float) -> bytes:
        while True:
            outage = None
            try:
                sight = await self._wait(until)
                if sight.result is not None:
                    return sight.result
                if sight.job is None and (stored := await self._result_in_history(until)):
                    return stored
                await self._raise_if_ended(sight.job, until)
            except UnavailableError as error:
                log.info("cannot read the result of %s: %s", self._label(), error)
                outage = error
            if clock() >= until:
                raise TimeoutError(
                    f"timed out waiting for the result of {self._label()}; "
                    "check that a worker runs (`quorate show problems`)"
                ) from outage

    async def _result_in_history(self, until: float) -> bytes | None:
        event = await self._newest_event(until, b"OUTCOME", b"done", bytes_max=EVENT_RESULT_BYTES_MAX)
        return event.result if event else None

    async def _wait(self, until: float) -> _Sight:
        words = [*self._get_without_body(), b"RESULT", result_key(self._topic, self._id)]
        wait = min(WAIT_MAX, max(until - clock(), 0.001))
        # With the client's timeout, a large result on a slow link would be requested for ever.
        limit = max(until - wait - clock(), self._limit(until - wait))
        return _Sight(*await self._core.transport.send(waiting(words, b"WAIT", wait).in_database_0(), limit))

    async def _newest_event(self, until: float, *options: bytes, bytes_max: int = 0) -> JobEvent | None:
        """Returns None also for a user who may not read the history, unless the job needs it."""
        send = functools.partial(self._send, until=until)
        try:
            return await newest_event(
                send, self._topic, b"JOB", word(self._id), *options, bytes_max=bytes_max
            )
        except AuthError:
            if self._needs_history():
                raise
            return None

    def _needs_history(self) -> bool:
        """Whether a job that is done would look gone without its events."""
        return False

    async def _gone(self, guess: str, until: float, if_done: str = "") -> JobGoneError:
        """Says how the job has ended. Without a history, there is only `guess`."""
        why = guess
        with contextlib.suppress(Error):
            # As in `state`, a job that one group has done is done, whatever another did later.
            event = await self._newest_event(until, b"OUTCOME", b"done") or await self._newest_event(until)
            if event and event.outcome in _ENDS:
                why = _ENDS[event.outcome].format(f"{event.ended_at:%Y-%m-%d %H:%M:%S} UTC")
                why += if_done if event.outcome == "done" else ""
                if if_done and event.result_too_large:
                    why += f"; it was too large for the history, which keeps {EVENT_RESULT_BYTES_MAX} bytes"
        return JobGoneError(f"{self._label()} is gone: {why}", why)

    async def _raise_if_ended(self, row: Any, until: float) -> None:
        if row is None:
            raise await self._gone(_GONE, until, ", but its result has expired or was never stored")
        if row["state"] == b"dead":
            reason = job_info(row).reason or "no reason is stored"
            raise JobFailedError(f"{self._label()} has failed: {reason}", reason)

    def _get_without_body(self) -> list[bytes]:
        return [b"QGET", self._topic, word(self._id), b"MAXBODY", b"0"]

    async def _send(self, words: list[bytes], until: float = math.inf) -> Any:
        return await self._core.transport.send(request_for(words).in_database_0(), self._limit(until))

    def _limit(self, until: float) -> float:
        return min(self._timeout, max(until - clock(), _READ_WITHIN_MIN))

    def _label(self) -> str:
        return f"job {self._id} of {shown(self._topic)!r}"
