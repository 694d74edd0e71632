"""Makes a program of a seed.

Most programs are correct, so that they run to their end. A misuse ends a job at once, and would
hide what follows it.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from dialects import Dialect
from fairness import is_fair
from program import (
    Around,
    BadCommand,
    Block,
    CancelLater,
    Catch,
    Children,
    Conflict,
    ErrorKind,
    Finally,
    Hang,
    Lock,
    Loop,
    Pause,
    Poll,
    Program,
    Progress,
    Raise,
    Sleep,
    Stall,
    Statement,
    Step,
    Together,
    Try,
    Wait,
    Write,
    walk,
)

T = TypeVar("T")

_STATEMENTS_MAX = 16
_DEPTH_MAX = 3


def generate(seed: int, dialect: Dialect) -> Program:
    source = random.Random(seed)
    while True:
        program = _Generator(source, dialect).program()
        if is_fair(program, dialect) and len(list(walk(program.body))) <= _STATEMENTS_MAX:
            return program


@dataclass(frozen=True)
class _Place:
    depth: int = 0
    allows_calls: bool = True
    is_in_step: bool = False
    is_in_loop: bool = False


class _Generator:
    def __init__(self, source: random.Random, dialect: Dialect) -> None:
        self._random = source
        self._dialect = dialect
        self._count = 0
        self._step_names: list[str] = []
        self._hangs = False

    def program(self) -> Program:
        body = self._block(_Place(), self._pick({1: 2, 2: 4, 3: 3, 4: 1}))
        return Program(
            body,
            max_failures=self._pick({1: 1, 2: 4, 3: 1}),
            concurrency=self._pick({1: 2, 2: 1}),
            has_time_limit=self._chance(0.5 if self._hangs else 0.03),
            is_lock_busy=Lock() in walk(body) and self._chance(0.4),
            wants_result=self._chance(0.6),
            is_interrupted=self._chance(0.02),
        )

    def _pick(self, weights: dict[T, float]) -> T:
        return self._random.choices(list(weights), list(weights.values()))[0]

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _name(self, prefix: str) -> str:
        self._count += 1
        return f"{prefix}{self._count}"

    def _block(self, place: _Place, length: int | None = None) -> Block:
        length = self._pick({1: 3, 2: 2}) if length is None else length
        return tuple(self._statement(place) for _ in range(length))

    def _statement(self, place: _Place) -> Statement:
        calls = 1 if place.allows_calls else 0.02
        nests = 0.5**place.depth if place.depth < _DEPTH_MAX else 0
        inner = _Place(place.depth + 1, place.allows_calls, place.is_in_step, place.is_in_loop)
        looped = _Place(inner.depth, inner.allows_calls, inner.is_in_step, is_in_loop=True)
        makers: dict[Callable[[], Statement], float] = {
            lambda: self._step(inner): 8 * calls,
            lambda: self._wait(place): 5 * calls,
            self._children: 3 * calls,
            self._write: 3,
            lambda: Conflict(self._name("conflict")): 0.6,
            BadCommand: 0.3,
            lambda: Progress(self._count + 1): 0.5,
            Lock: 2.5 if place.is_in_step else 0.5,
            self._raise: 2.5,
            lambda: Pause(self._pick({0: 1, 1: 1, 5: 1})): 0.7,
            self._hang: 0.6,
            CancelLater: 0.4 * self._dialect.has_tasks,
            lambda: Loop(self._block(looped)): 1.5 * nests,
            lambda: self._poll(looped): 2 * nests * calls,
            lambda: self._try(inner): 6 * nests,
            lambda: Finally(self._block(inner), self._block(inner, 1)): 2 * nests,
            lambda: self._together(inner): 4 * nests,
            lambda: self._around(inner): 5 * nests,
        }
        return self._pick(makers)()

    def _step(self, place: _Place, last: Block = ()) -> Step:
        is_repeated = bool(self._step_names) and self._chance(0.02)
        name = self._random.choice(self._step_names) if is_repeated else self._name("step")
        self._step_names.append(name)
        first = (self._write(),) if self._chance(0.6) else ()
        inside = _Place(place.depth, allows_calls=False, is_in_step=True, is_in_loop=place.is_in_loop)
        return Step(name, first + (last or self._block(inside, self._pick({0: 3, 1: 3, 2: 1}))))

    def _write(self) -> Write:
        return Write(self._name("write"), is_message=self._chance(0.25))

    def _wait(self, place: _Place) -> Sleep | Wait:
        kind = self._pick({"sleep": 4, "late": 2, "timed": 2, "never": 0.7, "early": not place.is_in_loop})
        return Sleep(self._name(kind)) if kind == "sleep" else Wait(self._name(kind))

    def _children(self) -> Children:
        kinds = ["child"] * self._pick({0: 1, 1: 3, 2: 1}) + [
            self._pick({"child": 6, "bad": 2, "endless": 0.5})
        ]
        self._random.shuffle(kinds)
        may_overlap = not self._dialect.has_ownership
        return Children(
            tuple(map(self._name, kinds)),
            spawns_overlap=self._chance(0.3) and may_overlap,
            joins=self._chance(0.75),
            reads=self._pick({"none": 1, "each": 2, "all": 2 * may_overlap}),
        )

    def _raise(self) -> Raise:
        kind: ErrorKind = self._pick(
            {"error": 5, "reject": 2, "postpone": 2, "retry": 1, "panic": 0.5 * self._dialect.cancels}
        )
        return Raise(self._name("error"), kind, is_once=kind == "postpone" or self._chance(0.55))

    def _hang(self) -> Hang:
        self._hangs = True
        return Hang()

    def _poll(self, place: _Place) -> Poll:
        fault = (Raise(self._name("error"), is_once=True),) if self._chance(0.5) else ()
        body = (self._step(place, fault), *self._block(place, self._pick({0: 1, 1: 2})))
        return Poll(body, self._pick({"errors": 2, "all": 1}))

    def _try(self, place: _Place) -> Try:
        catches: Catch = self._pick({"failures": 2, "errors": 2, "all": 1})
        body = (self._step(place, (self._raise(),)),) if self._chance(0.25 * place.allows_calls) else ()
        return Try(body or self._block(place), catches, self._block(place, self._pick({0: 1, 1: 3})))

    def _together(self, place: _Place) -> Together:
        weights = {"all": 2.0, "first": 2.0, "group": 1.5, "any": 0.7}
        form = self._pick({form: weights[form] for form in self._dialect.combinators})
        without_calls = _Place(place.depth, False, place.is_in_step, place.is_in_loop)
        others: list[Callable[[], Block]] = [
            lambda: (Stall(),) if form == "first" else (Pause(1),),
            lambda: self._block(without_calls),
            lambda: self._block(place, 1),
        ]
        if self._chance(0.2 * place.allows_calls):
            first = Wait(self._name("never")) if self._chance(0.4) else self._wait(place)
            return Together(form, ((first,), (self._wait(place),)))
        branches = [self._block(place)]
        branches += [self._random.choice(others)() for _ in range(self._pick({1: 6, 2: 1}))]
        self._random.shuffle(branches)
        return Together(form, tuple(branches))

    def _around(self, place: _Place) -> Around:
        weights = {"short_timeout": 3.0, "cancelled": 2.0}
        form = self._pick({form: weights.get(form, 1) for form in self._dialect.wrappers})
        body: Block
        if form == "unawaited":
            body = (self._step(place) if self._chance(0.5) else self._wait(place),)
        elif form == "cancelled" and self._chance(0.4 * place.allows_calls):
            body = (self._children(),)
        elif form in ("short_timeout", "cancel") and self._chance(0.65):
            slow: Block = (Stall(),) if self._chance(0.8) else (Lock(),)
            body = (self._step(place, slow),) if place.allows_calls and self._chance(0.8) else slow
        else:
            body = self._block(place)
        return Around(form, body, is_inline=self._chance(0.4))
