"""Runs a handler for each job of a topic. The blocking `Worker` wraps the same code."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from ._arguments import Duration, Name, Value, positive_seconds, seconds, shown, word
from ._core import Core
from ._errors import ConflictError, Error, RefusedError, UsageError
from ._job_supply import JobSupply
from ._jobs import Job, Reject, Retry
from ._messages import Source, ack_words, nack_words
from ._protocol.ports import clock
from ._protocol.request import Request, Resend
from ._schedules import Schedule, Ticker, make_rule
from ._stop_signals import stopping_on_signals
from ._transaction import exec_replies, exec_request, is_empty

_BACKOFF_MAX = 300

log = logging.getLogger("quorate")


class WrongHandlerError(UsageError):
    """The handler is of the wrong kind. All jobs would become dead letters, so the worker ends."""


def _label(job: Job) -> str:
    return f"job {job.id} of {shown(job.topic)!r}"


class AsyncWorker:
    """Runs a handler for each job of a topic. `AsyncClient.worker` creates it."""

    def __init__(
        self,
        core: Core,
        timeout: float,
        handler: Callable[[Job], Awaitable[object]],
        topic: Name,
        *,
        group: Name | None,
        concurrency: int,
        lease: Duration,
        grace: Duration,
        detached: bool,
    ) -> None:
        if not isinstance(concurrency, int) or concurrency < 1:
            raise UsageError(f"concurrency must be 1 or more, not {concurrency!r}")
        self._core = core
        self._timeout = timeout
        self._handler = handler
        self._lease = positive_seconds("lease", lease)
        self._source = Source(word(topic), None if group is None else word(group), self._lease, detached)
        self._concurrency = concurrency
        self._grace = seconds("grace", grace)
        self._schedules: dict[bytes, Schedule] = {}
        self._run: _Run | None = None
        self._is_stop_requested = False

    def schedule(
        self,
        name: Name,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        body: Value | None = None,
    ) -> None:
        """Publishes a job to the worker's topic at regular times, once in the whole cluster.

        Call it before `run`, with the same arguments in each process. Give either `every`, whose
        times are its multiples since 1970, or `cron`, an expression in the time zone `timezone`.
        The job has `body`, or by default its planned time in the format of ISO 8601.

        - Times that pass while no worker runs give one job together, when the first worker starts.
        - A worker that starts with another rule replaces the rule for all, from the next time on.
        - A fixed time that daylight saving time skips runs at the end of the gap, and one that it
          repeats runs once. An expression whose minute or hour begins with `*` follows real time.
        """
        if self._run:
            raise UsageError("add schedules before the worker runs")
        if word(name) in self._schedules:
            raise UsageError(f"the worker has the schedule {name!r} already")
        rule = make_rule(every, cron, timezone)
        schedule = Schedule(self._source.topic, word(name), rule, None if body is None else word(body))
        self._schedules[schedule.name] = schedule

    async def run(self) -> None:
        """Handles jobs until `stop` is called, and outlasts every outage of the cluster.

        In the main thread, SIGTERM and Ctrl-C stop all workers of the process, unless another
        handler is set for the signal. A cancellation returns the running jobs at once, without a
        failure. An error that needs a person, such as `AuthError`, stops the worker and is raised.
        """
        if self._run:
            raise UsageError("the worker runs already")
        self._run = _Run(self)
        try:
            with stopping_on_signals(self.stop):
                await self._run.until_stopped()
        finally:
            self._run, self._is_stop_requested = None, False

    def stop(self) -> None:
        """Makes `run` return, also if it has not begun yet. Safe in any thread or signal handler.

        Jobs that have not begun go back to the topic, without a failure. So do those that are still
        running after the worker's `grace`.
        """
        self._is_stop_requested = True
        if run := self._run:
            run.runtime.call_soon(run.bell.ring)


class _Run:
    """The state of a worker during one call of `run`."""

    def __init__(self, worker: AsyncWorker) -> None:
        self._worker = worker
        self._transport = worker._core.transport
        self._timeout = worker._timeout
        self.runtime = self._transport.runtime
        self.bell = self.runtime.bell()
        self._error: BaseException | None = None
        self._cancels: list[Callable[[], object]] = []
        self._tickers = [Ticker(self._transport, s, self._timeout) for s in worker._schedules.values()]
        with self.runtime.mutex:
            self.runtime.background_users += 1
            self.runtime.attend()
            self._supply = JobSupply(
                worker._core.keeper,
                worker._source,
                worker._lease,
                worker._concurrency,
                self._timeout,
                self.bell.ring,
            )

    async def until_stopped(self) -> None:
        supply = self._supply
        try:
            for _ in range(self._worker._concurrency):
                self._spawn(self._serve, "quorate-worker")
            for ticker in self._tickers:
                self._spawn(ticker.run, "quorate-schedule")
            with self.runtime.mutex:
                supply.start()
            while not (self._worker._is_stop_requested or self._error or supply.error):
                await self.bell.wait(math.inf)
            await self._drain()
        finally:
            with self.runtime.mutex:
                self.runtime.background_users -= 1
                supply.abort()
                for ticker in self._tickers:
                    ticker.stop()
            for cancel in self._cancels:
                cancel()
        await self._transport.settle(clock() + min(self._timeout, 3))
        if error := self._error or supply.error:
            raise error

    async def _drain(self) -> None:
        until = clock() + self._worker._grace
        with self.runtime.mutex:
            self._supply.stop()
            for ticker in self._tickers:
                ticker.stop()
        while clock() < until:
            with self.runtime.mutex:
                if self._supply.is_drained:
                    return
            await self.bell.wait(until)

    def _spawn(self, work: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        async def guarded() -> None:
            try:
                await work()
            except (asyncio.CancelledError, GeneratorExit):
                raise
            except BaseException as error:
                self._error = self._error or error
                self.bell.ring()

        self._cancels.append(self.runtime.spawn(guarded(), name))

    async def _serve(self) -> None:
        bell = self.runtime.bell()
        while True:
            with self.runtime.mutex:
                if self._supply.is_stopping or self._worker._is_stop_requested or self._error:
                    return
                job = self._supply.take(bell)
            if job is None:
                await bell.wait(math.inf)
            else:
                await self._handle(job)

    async def _handle(self, job: Job) -> None:
        nack, needs_ack = None, False
        try:
            await self._worker._handler(job)
            needs_ack = is_empty(job.transaction)
            if not needs_ack and self._supply.has(job):
                nack = await self._commit(job)
        except WrongHandlerError as error:
            nack = nack_words(job, keep=True)
            self._error = self._error or UsageError(*error.args)
            self.bell.ring()
        except Retry as retry:
            nack = nack_words(job, delay=retry.delay)
        except Reject as reject:
            log.warning("%s is rejected: %r", _label(job), reject)
            # A dead letter cannot become one again.
            is_dead = job.topic.endswith(b".dlq")
            nack = await self._failure(job) if is_dead else nack_words(job, dead=True)
        except (Exception, asyncio.CancelledError) as error:
            # A handler also gets CancelledError if it awaits a task that was cancelled.
            if isinstance(error, asyncio.CancelledError) and self._supply.is_stopping:
                nack = nack_words(job, keep=True)
                raise
            log.exception("%s failed in attempt %d", _label(job), job.attempt)
            nack = await self._failure(job)
        except BaseException:
            nack = nack_words(job)
            raise
        finally:
            with self.runtime.mutex:
                self._supply.finish(job, nack, ack=needs_ack)

    async def _commit(self, job: Job) -> list[bytes] | None:
        """Returns the NACK to send, if any. It changes nothing if the commit has taken effect."""
        # The ACK aborts a repetition, so this needs no session.
        request = exec_request(job.transaction, Resend.REPEAT, [ack_words([job])])
        try:
            replies = exec_replies(await self._transport.send(request, self._timeout))
        except ConflictError:
            return nack_words(job, keep=True)
        except RefusedError as error:
            if error.code == "OOM":
                log.warning("%s will run again: %s", _label(job), error)
                return nack_words(job, delay=1, keep=True)
            if "(ACK): the delivery" not in str(error):
                raise
            if request.maybe_applied:
                log.info("%s is done already, or another worker has it", _label(job))
            else:
                log.warning("%s is not committed: its lease or its connection has ended", _label(job))
            return None
        except Error as error:
            log.warning("%s may run again: %s", _label(job), error)
            return nack_words(job, keep=True)
        for reply in replies:
            if isinstance(reply, RefusedError):
                log.error("%s is committed, but one command failed: %s", _label(job), reply)
        return None

    async def _failure(self, job: Job) -> list[bytes]:
        """Returns a NACK with the topic's backoff or, if it has none, with a doubling delay."""
        try:
            info = await self._transport.send(Request([b"QINFO", job.topic], Resend.READ), self._timeout)
        except Error:
            info = None
        if info and info["backoff"]:
            return nack_words(job)
        return nack_words(job, delay=min(2 ** min(job.attempt - 1, 10), _BACKOFF_MAX))
