"""Follows and steers one job by its id. The blocking `JobHandle` wraps the same code.

Subtlety: a job can commit between two reads. So it counts as dead or gone only if its result is
still missing after QGET has said so.
"""

import logging
import math
from typing import Any, Literal

from ._arguments import Duration, seconds, shown, word
from ._core import Core
from ._errors import JobFailedError, JobGoneError, UnavailableError
from ._job_format import decode_value, progress_key, result_key
from ._job_info import JobInfo, StoredState, job_info
from ._protocol.ports import clock
from ._protocol.request import waiting
from ._protocol.routing import request_for

_WAIT_MIN, _WAIT_MAX = 0.1, 1.0
# With more callers that wait, each asks less often for a failure. A result still arrives at once.
_CHECKS_PER_SECOND = 200
# Slow replies lower this rate further, or the checks would crowd out the workers of the client.
_CHECKS_PER_SECOND_MIN, _WAIT_PER_LAG = 20, 30
# A timeout that is almost over still gives a read this time.
_READ_WITHIN_MIN = 1.0
_GONE = "it was removed, has expired or is unknown, or its result has expired or was never stored"

log = logging.getLogger("quorate")


class AsyncJobHandle:
    """A job as its caller sees it, from `AsyncClient.submit` or `AsyncClient.job`."""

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
        """True if `submit` stored nothing because of `id` or `unique`: this is the earlier job.

        It is None if that is unknown: for a handle from `job`, and below feature level 4.
        """
        return self._duplicate

    async def result(self, timeout: Duration | None = None) -> Any:
        """Waits for the value that the handler has returned, also through retries and outages.

        Raises `JobFailedError` for a dead letter, and `JobGoneError` if there is neither a job nor
        a result. After `timeout`, it raises the built-in `TimeoutError`, and the job goes on.
        """
        until = clock() + (math.inf if timeout is None else seconds("timeout", timeout))
        step, lag = _WAIT_MIN, 0.0
        while True:
            outage, now, waiters = None, clock(), self._core.transport.wait_count
            relief = min(lag * _WAIT_PER_LAG, waiters / _CHECKS_PER_SECOND_MIN)
            wait = min(max(step, waiters / _CHECKS_PER_SECOND, relief), max(until - now, 0.001))
            try:
                if (stored := await self._look(wait, until)) is not None:
                    return decode_value(stored)
            except UnavailableError as error:
                log.info("cannot read the result of %s: %s", self._label(), error)
                outage = error
            if clock() >= until:
                raise TimeoutError(f"no result of {self._label()} has arrived in time") from outage
            step, lag = min(2 * step, _WAIT_MAX), clock() - now - wait

    async def progress(self) -> Any:
        """Returns the last value of `job.set_progress`, or None."""
        stored = await self._send([b"GET", progress_key(self._topic, self._id)])
        return None if stored is None else decode_value(stored)

    async def state(self) -> StoredState | Literal["done", "gone"]:
        """Returns ready, delayed, leased or dead; done if there is a result; or else gone."""
        info = await self._info_without_body()
        if await self._send([b"EXISTS", result_key(self._topic, self._id)]):
            return "done"
        return info.state if info else "gone"

    async def info(self) -> JobInfo | None:
        """Returns the job with its state, reason and body, or None if it is done or gone."""
        row = await self._send([b"QGET", self._topic, word(self._id)])
        return job_info(row) if row else None

    async def cancel(self, *, forget_id: bool = False) -> bool:
        """Removes the job, so that no handler can commit it. Returns False if it is not there.

        With `forget_id`, its option `id` can be used again at once. That needs feature level 4.
        """
        return bool(await self._send([b"QREMOVE", self._topic, word(self._id), *[b"FORGET"] * forget_id]))

    async def retry(self) -> bool:
        """Makes a delayed job or a dead letter ready now. Returns False for any other job."""
        return bool(await self._send([b"QRETRY", self._topic, word(self._id)]))

    async def _look(self, wait: float, until: float) -> bytes | None:
        key, transport = result_key(self._topic, self._id), self._core.transport
        read = waiting([b"GETV", key, b"AFTER", b"0"], b"WAIT", wait).in_database_0()
        # With the client's timeout, a large result on a slow link would be requested for ever.
        limit = max(until - wait - clock(), self._limit(until - wait))
        stored: bytes | None = (await transport.send(read, limit))[0]
        if stored is not None:
            return stored
        info = await self._info_without_body(until)
        if info and info.state != "dead":
            return None
        late: bytes | None = await self._send([b"GET", key], until)
        if late is not None:
            return late
        if info:
            reason = info.reason or "no reason is stored"
            raise JobFailedError(f"{self._label()} has failed: {reason}", reason)
        raise JobGoneError(f"{self._label()} is gone: {_GONE}", _GONE)

    async def _info_without_body(self, until: float = math.inf) -> JobInfo | None:
        row = await self._send([b"QGET", self._topic, word(self._id), b"MAXBODY", b"0"], until)
        return job_info(row) if row else None

    async def _send(self, words: list[bytes], until: float = math.inf) -> Any:
        return await self._core.transport.send(request_for(words).in_database_0(), self._limit(until))

    def _limit(self, until: float) -> float:
        return min(self._timeout, max(until - clock(), _READ_WITHIN_MIN))

    def _label(self) -> str:
        return f"job {self._id} of {shown(self._topic)!r}"
