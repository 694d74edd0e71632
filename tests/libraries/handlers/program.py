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
Combinator = Literal["all", "first", "group", "any"]
Wrapper = Literal[
    "long_timeout",
    "short_timeout",
    "cancel",
    "cancelled",
    "shield",
    "task",
    "thread",
    "background",
    "unawaited",
]


@dataclass(frozen=True)
class Step:
    """A durable step, whose value is its name."""

    name: str
    body: Block = ()


@dataclass(frozen=True)
class Sleep:
    """With `inbox` in its name, it is a `receive` that times out."""

    name: str


@dataclass(frozen=True)
class Wait:
    """The signal `early…` comes before the job runs, and `late…` when the job waits for it.

    The signals `timed…` and `never…` do not come. Only the wait for the first has a timeout.
    With `inbox` in its name, it is a `receive`, and a message comes in the place of the signal.
    """

    name: str

    @property
    def has_timeout(self) -> bool:
        return self.name.startswith("timed")


@dataclass(frozen=True)
class Children:
    """Spawns children. `child…` returns `result_of` its name, `bad…` dies, and `endless…` waits."""

    names: tuple[str, ...]
    spawns_overlap: bool = False
    joins: bool = True
    reads: Literal["none", "each", "all"] = "each"
    """How the results are read: one after the other, or all at once."""


@dataclass(frozen=True)
class Write:
    """Increments a field of the hash that is named like the topic, or publishes to `TOPIC:out`."""

    name: str
    is_message: bool = False


@dataclass(frozen=True)
class Conflict:
    """The first time, it lets the transaction watch a version that the key does not have."""

    name: str


@dataclass(frozen=True)
class BadCommand:
    """Adds a command that fails to the transaction."""


@dataclass(frozen=True)
class Progress:
    value: int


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
    """Runs branches at the same time.

    A `group` waits for all of them, also after an error, and `any` for the first without one.
    """

    form: Combinator
    branches: tuple[Block, ...]


@dataclass(frozen=True)
class Around:
    """`cancel` comes after a moment, and `cancelled` before the body begins.

    Nothing waits for a body that is in the `background` or `unawaited`. A `task` is the
    language's usual unit, which may be a thread. A `thread` hands its calls back to the event loop.
    """

    form: Wrapper
    body: Block
    is_inline: bool = False
    """In asyncio, a timeout then cancels the present task instead of a new one.

    In Rust, `cancel` then uses `select!` instead of aborting a new task.
    """


Call = Step | Sleep | Wait | Children
Statement = (
    Call
    | Write
    | Conflict
    | BadCommand
    | Progress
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
    is_lock_busy: bool = False
    """Another owner has the lock at first, for longer than a short timeout."""
    wants_result: bool = True
    """A job without a result and a transaction takes a shorter way through its worker."""
    is_interrupted: bool = False
    """The process gets SIGTERM when the handler has begun, and a new one takes over."""
    is_task: bool = False
    in_app: bool = False
    """The worker is that of a task, and the children are jobs of another task."""


def uses_inbox(name: str) -> bool:
    return "inbox" in name


def result_of(child: str) -> str:
    """Pads the name to a size that its last digit selects. Each worker has the same function.

    A result of 1,017 bytes is stored in exactly 1 KiB.
    """
    name = child.partition(".")[0]
    return name.ljust((1017, 10, 2000, 1018, 70_000)[int(name[-1]) % 5], "_")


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
