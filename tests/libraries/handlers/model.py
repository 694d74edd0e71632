"""Works out how a program must end, by the rules of docs/reference/tasks.md.

It runs the deliveries of the job one after the other. It predicts nothing for a program whose end
depends on a race, so that no verdict depends on the load of the machine.
"""

import itertools
from collections import Counter
from dataclasses import dataclass, field
from typing import Literal

import program as p
from dialects import Dialect

State = Literal["done", "dead", "waits", "hangs"]

# Patterns for reasons.
OVERLAP = "one at a time"
TWO_WAITS = f"{OVERLAP}.*timeout"
LOCK_OUTSIDE = "holds a lock outside"
NAME_TWICE = "is used twice"
NOT_AWAITED = "without waiting for|while a step still runs"
TIME_LIMIT = "time ?[lL]imit"
TIMEOUT = "TimeoutError|deadline exceeded|deadline has elapsed"
CANCELLED = "^CancelledError|context canceled|the program has dropped a future"
STEP_CANCELLED = "was cancelled"
BAD_COMMAND = "not an integer"


def named(name: str) -> str:
    return rf"\b{name}\b"


@dataclass(frozen=True)
class Prediction:
    state: State
    reason: str
    """A pattern for the reason of a dead letter, or for the name that the job waits for."""
    commits: Counter[str]
    children: frozenset[str]
    timed_steps: int
    """How often a step stalls until its timeout. If fewer do, a timeout has come too early."""


def predict(program: p.Program, dialect: Dialect, *, is_retried: bool = False) -> Prediction | None:
    """With `is_retried`, the job first dies, and is then retried with its children."""
    job = _Job(program, dialect)
    try:
        if is_retried:
            job.run()
            job.retry()
        return job.run()
    except _RaceError:
        return None


class _RaceError(Exception):
    pass


@dataclass
class _RaisedError(Exception):
    """An error that the program can catch. A `failure` is that of a step, a child or a wait."""

    kind: p.ErrorKind | Literal["failure", "cancellation"]
    reason: str
    is_in_group: bool = False


@dataclass
class _DecidedError(Exception):
    """The delivery has ended, whatever the handler does afterwards."""

    outcome: State | Literal["fails", "returns", "resumes"]
    reason: str = ""
    may_be_replaced: bool = False
    """A later error of the handler decides instead."""


@dataclass
class _Transaction:
    writes: Counter[str] = field(default_factory=Counter)
    has_conflict: bool = False
    has_bad_command: bool = False


@dataclass
class _Delivery:
    transaction: _Transaction = field(default_factory=_Transaction)
    names: set[str] = field(default_factory=set)
    caught: dict[str, str] = field(default_factory=dict)
    rounds: list[int] = field(default_factory=list)
    has_lock: bool = False
    is_in_step: bool = False
    has_abandoned_step: bool = False
    would_replay_differently: bool = False


class _Job:
    def __init__(self, program: p.Program, dialect: Dialect) -> None:
        self._program = program
        self._dialect = dialect
        self._failures = 0
        self._stored: dict[str, str | None] = {}
        """The steps, with the reasons of those whose failure is stored."""
        self._begun_waits: set[str] = set()
        self._closed_waits: set[str] = set()
        self._children: set[str] = set()
        self._revived: set[str] | None = None
        """After a retry: the children that run again, and have not been awaited since."""
        self._commits: Counter[str] = Counter()
        self._raised_once: set[str] = set()
        self._timed_steps = 0
        self._now = _Delivery()

    def run(self) -> Prediction:
        while True:
            end = self._deliver()
            if end.outcome == "fails":
                self._failures += 1
                if self._failures >= self._program.max_failures:
                    end = _DecidedError("dead", end.reason)
            if end.outcome not in ("fails", "returns", "resumes"):
                children = frozenset(self._children)
                return Prediction(end.outcome, end.reason, self._commits, children, self._timed_steps)

    def retry(self) -> None:
        """A new process takes over. Each bad child is repaired, unless its error is stored."""
        if any(name.startswith("timed") and name not in self._stored for name in self._closed_waits):
            raise _RaceError  # The wait opens again, unless the job has made progress since.
        self._revived = {name for name in self._children if name.startswith("bad")} - self._stored.keys()
        self._failures = self._timed_steps = 0
        self._raised_once.clear()

    def _deliver(self) -> _DecidedError:
        self._now = _Delivery()
        try:
            self._block(self._program.body)
            if self._now.has_abandoned_step:
                return _DecidedError("fails", NOT_AWAITED)
            self._commit()
        except _DecidedError as decided:
            return decided
        except _RaisedError as error:
            return _outcome_of(error)
        return _DecidedError("done")

    def _commit(self) -> None:
        transaction = self._now.transaction
        if transaction.has_conflict:
            raise _DecidedError("returns")
        if transaction.has_bad_command:
            raise _RaisedError("error", BAD_COMMAND)
        self._commits += transaction.writes

    def _block(self, block: p.Block) -> None:
        for statement in block:
            self._statement(statement)

    def _statement(self, statement: p.Statement) -> None:
        match statement:
            case p.Step():
                self._step(statement)
            case p.Sleep(name) | p.Wait(name):
                self._wait(name)
            case p.Children():
                self._family(statement)
            case p.Write(name):
                self._now.transaction.writes[self._numbered(name)] += 1
            case p.Conflict(name) if name not in self._raised_once:
                self._raised_once.add(name)
                self._now.transaction.has_conflict = True
            case p.BadCommand():
                self._now.transaction.has_bad_command = True
            case p.Lock():
                self._now.has_lock = True
            case p.Raise(name, kind, is_once) if name not in self._raised_once:
                self._raised_once |= {name} if is_once else set()
                self._now.would_replay_differently |= is_once and not self._now.is_in_step
                is_cancellation = kind == "panic" and self._dialect.has_tasks
                raise _RaisedError("cancellation" if is_cancellation else kind, named(name))
            case p.Hang() if self._program.has_time_limit:
                raise _DecidedError("fails", TIME_LIMIT)
            case p.Hang():
                raise _DecidedError("hangs")
            case p.Stall():
                raise _RaceError
            case p.Loop(body):
                for number in range(2):
                    self._round(number, body)
            case p.Poll(body, catches):
                for number in itertools.count():
                    if not self._catch(body, catches, number):
                        break
            case p.Try(body, catches, handler):
                if self._catch(body, catches):
                    self._block(handler)
            case p.Finally(body, cleanup):
                self._finally(body, cleanup)
            case p.Together(form, branches):
                self._together(form, branches)
            case p.Around(form, body):
                self._around(form, body)

    def _numbered(self, name: str) -> str:
        return ".".join(map(str, [name, *self._now.rounds]))

    def _round(self, number: int | None, body: p.Block) -> None:
        outer = self._now.rounds
        self._now.rounds = outer if number is None else [*outer, number]
        try:
            self._block(body)
        finally:
            self._now.rounds = outer

    def _catch(self, body: p.Block, catches: p.Catch, number: int | None = None) -> bool:
        """Returns whether an error was caught."""
        try:
            self._round(number, body)
        except _DecidedError as decided:
            self._go_on_after(decided)
            raise
        except _RaisedError as error:
            is_caught = {
                "failures": error.kind == "failure" and not error.is_in_group,
                "errors": error.kind not in ("panic", "cancellation"),
                "all": error.kind != "panic",
            }
            if is_caught[catches]:
                return True
            raise
        return False

    def _finally(self, body: p.Block, cleanup: p.Block) -> None:
        try:
            self._block(body)
        except _DecidedError as decided:
            self._go_on_after(decided)
            raise
        except _RaisedError as error:
            if error.kind == "panic" and self._dialect.has_ownership:
                raise  # Rust has no `finally`, so the cleanup is ordinary code after the body.
            try:
                self._block(cleanup)
            except _RaisedError as later:
                if error.kind != "panic" or later.kind == "panic":
                    raise
            raise
        self._block(cleanup)

    def _go_on_after(self, decided: _DecidedError) -> None:
        """The model does not follow code that runs after the decision, so that must not matter."""
        if decided.outcome == "hangs":
            return
        for statement in _outside_of_steps(self._program.body):
            match statement:
                case p.Raise(name, is_once=is_once) if name not in self._raised_once:
                    if is_once or decided.may_be_replaced:
                        raise _RaceError
                case p.Conflict(name) if name not in self._raised_once:
                    raise _RaceError
                case p.Hang() | p.Stall():
                    raise _RaceError

    def _begin_call(self, name: str | None, *, is_read: bool) -> None:
        now = self._now
        misuses = {
            OVERLAP: now.is_in_step or now.has_abandoned_step,
            LOCK_OUTSIDE: now.has_lock,
            NAME_TWICE: name in now.names,
        }
        if is_read and misuses[OVERLAP]:
            raise _RaceError
        if reasons := [reason for reason, applies in misuses.items() if applies]:
            raise _DecidedError("dead", "|".join(reasons))
        now.names |= {name} if name else set()
        if not is_read:
            for failed, reason in now.caught.items():
                if failed not in self._stored:
                    self._stored[failed], self._failures = reason, 0

    def _step(self, step: p.Step, interruption: _RaisedError | None = None) -> None:
        """An interruption comes from outside, when the body has run."""
        now, name = self._now, self._numbered(step.name)
        self._begin_call(name, is_read=name in self._stored)
        if name in self._stored:
            if reason := self._stored[name]:
                raise _RaisedError("failure", reason)
            return
        outer, now.transaction, now.is_in_step = now.transaction, _Transaction(), True
        try:
            self._block(step.body)
            self._timed_steps += bool(interruption and interruption.reason == TIMEOUT)
            if interruption and self._dialect.cancels:
                raise interruption
            if not interruption:
                self._commit()
                self._stored[name], self._failures = None, 0
        except _RaisedError as error:
            if error is interruption and self._dialect.has_ownership:
                raise self._after_drop_of_step(name, error) from None
            raise self._after_error_of_step(name, error) from None
        finally:
            now.transaction, now.is_in_step, now.has_lock = outer, False, False
        if interruption:
            now.has_abandoned_step = True
            raise interruption

    def _after_error_of_step(self, name: str, error: _RaisedError) -> Exception:
        decided = _outcome_of(error)
        if error.kind == "cancellation":
            decided.reason += f"|{STEP_CANCELLED}"
        decided.may_be_replaced = error.kind in ("cancellation", "panic") or error.reason == CANCELLED
        is_last_attempt = self._failures + 1 >= self._program.max_failures
        if decided.outcome == "dead" or (decided.outcome == "fails" and is_last_attempt):
            return self._failure(name, decided.reason)
        return decided

    def _after_drop_of_step(self, name: str, interruption: _RaisedError) -> Exception:
        """The handler gets the error of the timeout. Only a replay returns the step's failure."""
        if self._failures + 1 < self._program.max_failures:
            return _DecidedError("fails", f"{interruption.reason}|{STEP_CANCELLED}", may_be_replaced=True)
        self._failure(name, STEP_CANCELLED)
        return interruption

    def _failure(self, name: str, reason: str) -> _RaisedError:
        self._now.caught[name] = reason
        return _RaisedError("failure", reason)

    def _suspend(self, name: str, *, is_endless: bool) -> None:
        if name not in self._begun_waits:
            self._begun_waits.add(name)
            self._failures = 0
            raise _DecidedError("waits" if is_endless else "resumes", named(name))

    def _wait(self, bare_name: str) -> None:
        name = self._numbered(bare_name)
        has_come = name.startswith("early") or (name.startswith("late") and name in self._begun_waits)
        self._begin_call(name, is_read=has_come or name in self._closed_waits)
        if not has_come:
            self._suspend(name, is_endless=name.startswith("never"))
        self._closed_waits.add(name)
        if name.startswith("timed"):
            raise self._failure(name, named(bare_name))

    def _family(self, children: p.Children) -> None:
        names = [self._numbered(name) for name in children.names]
        for name in names:
            self._begin_call(name, is_read=name in self._children)
            if name not in self._children:
                self._children.add(name)
                self._failures = 0
        # Quick children can end before the join, and the delivery then goes on without a replay.
        if self._now.would_replay_differently and (children.joins or children.reads != "none"):
            raise _RaceError
        if (
            self._revived
            and self._revived.intersection(names)
            and (children.joins or children.reads != "none")
        ):
            # A wait for these would reset the job's failures, and store its caught errors.
            if self._failures or self._now.caught.keys() - self._stored.keys():
                raise _RaceError
            self._revived.difference_update(names)
        if children.joins:
            for name in names:
                self._suspend(name, is_endless=name.startswith("endless"))
        elif children.reads == "all" and len(names) > 1:
            raise _RaceError
        for name in names if children.reads != "none" else ():
            self._suspend(name, is_endless=name.startswith("endless"))
            if name.startswith("bad") and (self._revived is None or name in self._stored):
                raise self._failure(name, named(name))

    def _together(self, form: p.Combinator, branches: tuple[p.Block, ...]) -> None:
        """Knows two cases: all branches but one only pass time, or two calls begin together."""
        idle = p.Stall if form == "first" else p.Pause
        busy = [branch for branch in branches if not all(isinstance(it, idle) for it in branch) or not branch]
        if len(busy) == 1 and form != "any":
            self._in_other_task(busy[0], wraps_errors=form == "group" and self._dialect.has_tasks)
            return
        heads = [branch[0] for branch in branches if branch and self._is_open_call(branch[0])]
        now = self._now
        is_plain = not (now.is_in_step or now.has_abandoned_step or now.has_lock or now.caught)
        if not (self._dialect.has_event_loop and is_plain and len(heads) == len(branches) == 2):
            raise _RaceError
        has_step = any(isinstance(head, p.Step) for head in heads)
        raise _DecidedError("dead", f"{OVERLAP}|{NAME_TWICE}" if has_step else TWO_WAITS)

    def _in_other_task(self, block: p.Block, *, wraps_errors: bool) -> None:
        try:
            self._block(block)
        except _RaisedError as error:
            if error.kind == "cancellation":
                raise _RaceError from None
            error.is_in_group |= wraps_errors
            raise

    def _is_open_call(self, statement: p.Statement) -> bool:
        """Returns whether it is a call that must wait for the cluster, and does nothing else."""
        match statement:
            case p.Step(name, body):
                # The writes of a step could commit before the other call begins.
                return self._numbered(name) not in self._stored and not body
            case p.Sleep(name) | p.Wait(name):
                return not name.startswith("early")
            case _:
                return False

    def _around(self, form: p.Wrapper, body: p.Block) -> None:
        dialect, now = self._dialect, self._now
        match form, body:
            case (("long_timeout" | "task" | "shield"), _):
                self._block(body)
            case "thread", _:
                self._in_other_task(body, wraps_errors=False)
            case "short_timeout", (p.Stall(),):
                raise _RaisedError("error", TIMEOUT)
            case "short_timeout", (p.Step(name, (*writes, p.Stall())),) if self._can_time_step(writes):
                kind: Literal["cancellation", "error"] = "cancellation" if dialect.has_tasks else "error"
                self._step(p.Step(name, tuple(writes)), _RaisedError(kind, TIMEOUT))
            case "unawaited", _ if dialect.has_ownership:
                pass
            case "cancelled", _ if dialect.has_ownership:
                raise _RaisedError("error", CANCELLED)
            case "cancelled", _ if dialect.has_tasks:
                raise _RaisedError("cancellation", CANCELLED)
            case "cancelled", (head, *_) if isinstance(head, p.Call) and not (now.is_in_step or now.has_lock):
                if not isinstance(head, p.Step):
                    raise _RaisedError("error", CANCELLED)
                self._step(p.Step(head.name), _RaisedError("error", CANCELLED))
                raise _RaceError
            case _:
                raise _RaceError

    def _can_time_step(self, before_stall: list[p.Statement]) -> bool:
        """A thread may begin after its timeout. Another stall would confuse the count of these."""
        stalls = sum(isinstance(statement, p.Stall) for statement in p.walk(self._program.body))
        now, dialect = self._now, self._dialect
        is_plain = not (now.is_in_step or now.has_abandoned_step or now.has_lock)
        has_only_writes = all(isinstance(statement, p.Write) for statement in before_stall)
        return (dialect.has_event_loop or dialect.cancels) and stalls == 1 and is_plain and has_only_writes


def _outcome_of(error: _RaisedError) -> _DecidedError:
    if error.kind == "postpone":
        return _DecidedError("returns")
    return _DecidedError("dead" if error.kind in ("reject", "failure") else "fails", error.reason)


def _outside_of_steps(block: p.Block) -> list[p.Statement]:
    inner = [each for it in block if not isinstance(it, p.Step) for each in p.blocks_of(it)]
    return [*block, *itertools.chain.from_iterable(map(_outside_of_steps, inner))]
