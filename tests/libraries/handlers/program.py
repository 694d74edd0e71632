"""A handler program, independent of its language.

Inside loops, each name gets the numbers of their rounds, as in `step1.0`. The start of a name tells
the runner what to do as the outside world; see `Wait` and `Children`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

Block = tuple["Statement", ...]
ErrorKind = Literal["error", "reject", "postpone", "retry", "panic"]
Catch = Literal["failures", "errors", "all"]
Combinator = Literal["all", "first", "group"]
Wrapper = Literal[
    "long_timeout", "short_timeout", "cancel", "cancelled", "shield", "thread", "background", "unawaited"
]


@dataclass(frozen=True)
class Step:
    """A durable step, whose value is its name."""

    name: str
    body: Block = ()


@dataclass(frozen=True)
class Sleep:
    name: str


@dataclass(frozen=True)
class Wait:
    """The signal `early…` comes before the job runs, and `late…` when the job waits for it.

    The signals `timed…` and `never…` do not come. Only the wait for the first has a timeout.
    """

    name: str

    @property
    def has_timeout(self) -> bool:
        return self.name.startswith("timed")


@dataclass(frozen=True)
class Children:
    """Spawns children. `child…` returns its name, `bad…` dies, and `endless…` never ends."""

    names: tuple[str, ...]
    spawns_overlap: bool = False
    joins: bool = True
    reads: Literal["none", "each", "all"] = "each"
    """How the results are read: one after the other, or all at once."""


@dataclass(frozen=True)
class Write:
    """Increments a field of the hash that is named like the topic, in the job's transaction."""

    name: str


@dataclass(frozen=True)
class Lock:
    """Takes the job's lock that is named like the topic."""


@dataclass(frozen=True)
class Raise:
    """A `panic` passes ordinary catches. In asyncio, it is a `CancelledError`."""

    name: str
    kind: ErrorKind = "error"
    is_once: bool = False


@dataclass(frozen=True)
class Pause:
    """Sleeps in the process. With 0, it only lets other tasks run."""

    duration_ms: int


@dataclass(frozen=True)
class Stall:
    """Like a slow call of another system, it outlasts a short timeout, and can be cancelled."""


@dataclass(frozen=True)
class Hang:
    """Waits until the worker takes the job away: at its time limit, or after SIGTERM."""


@dataclass(frozen=True)
class CancelLater:
    """Keeps the current task of asyncio, and cancels it when the delivery has ended."""


@dataclass(frozen=True)
class Loop:
    """Runs its body twice."""

    body: Block


@dataclass(frozen=True)
class Poll:
    """Repeats its body without a pause, until that raises no error."""

    body: Block
    catches: Catch = "errors"


@dataclass(frozen=True)
class Try:
    """Catches the `failures` of steps and waits, all `errors` but `Suspended`, or `all`."""

    body: Block
    catches: Catch
    handler: Block = ()


@dataclass(frozen=True)
class Finally:
    body: Block
    cleanup: Block


@dataclass(frozen=True)
class Together:
    """Runs branches at the same time. A `group` waits for all of them, also after an error."""

    form: Combinator
    branches: tuple[Block, ...]


@dataclass(frozen=True)
class Around:
    """`cancel` comes after a moment, and `cancelled` before the body begins.

    Nothing waits for a body that is in the `background` or `unawaited`.
    """

    form: Wrapper
    body: Block


Call = Step | Sleep | Wait | Children
Statement = (
    Call
    | Write
    | Lock
    | Raise
    | Pause
    | Stall
    | Hang
    | CancelLater
    | Loop
    | Poll
    | Try
    | Finally
    | Together
    | Around
)


@dataclass(frozen=True)
class Program:
    body: Block
    max_failures: int = 2
    concurrency: int = 1
    has_time_limit: bool = False


def blocks_of(statement: Statement) -> tuple[Block, ...]:
    match statement:
        case Step() | Loop() | Poll() | Around():
            return (statement.body,)
        case Try():
            return statement.body, statement.handler
        case Finally():
            return statement.body, statement.cleanup
        case Together():
            return statement.branches
        case _:
            return ()


def walk(block: Block) -> Iterator[Statement]:
    for statement in block:
        yield statement
        for inner in blocks_of(statement):
            yield from walk(inner)


def has_call(block: Block) -> bool:
    return any(isinstance(statement, Call) for statement in walk(block))


def is_fair(program: Program) -> bool:
    """Returns False if the program could spin or crash through no fault of its library."""
    return _is_fair(program.body, is_sequential=True, may_be_cancelled=False)


def _is_fair(block: Block, *, is_sequential: bool, may_be_cancelled: bool) -> bool:
    for statement in block:
        match statement:
            case Poll(body) if may_be_cancelled or not _passes_in_the_end(body):
                return False
            case Raise(kind="postpone", is_once=False):
                return False
            case Hang() | Raise(kind="panic") if not is_sequential:
                return False
        forks = isinstance(statement, Together | Around)
        cancels = isinstance(statement, Together | Around) and statement.form not in ("all", "thread")
        if not all(
            _is_fair(
                inner, is_sequential=is_sequential and not forks, may_be_cancelled=may_be_cancelled or cancels
            )
            for inner in blocks_of(statement)
        ):
            return False
    return True


def _passes_in_the_end(body: Block) -> bool:
    """Each round must begin with a call, or the library would have no means to end the loop."""

    def fails_again(statement: Statement) -> bool:
        match statement:
            case Raise():
                return not statement.is_once
            case Wait():
                return statement.has_timeout
            case Children():
                return any(name.startswith("bad") for name in statement.names)
            case Around():
                return statement.form in ("short_timeout", "cancel", "cancelled")
            case _:
                return isinstance(statement, Hang | Stall)

    return bool(body) and isinstance(body[0], Call) and not any(map(fails_again, walk(body)))
