"""Writes a program in Python. workers/python_*.py have the functions that it calls."""

from abc import ABC, abstractmethod

import program as p
from source import CANCEL_AFTER_MS, LONG_TIMEOUT_MS, SHORT_TIMEOUT_MS, SLEEP_MS, Source

_SLEEP = SLEEP_MS / 1000
_TIMEOUTS = {"long_timeout": LONG_TIMEOUT_MS / 1000, "short_timeout": SHORT_TIMEOUT_MS / 1000}
_CAUGHT = {
    "failures": "(quorate.StepFailedError, quorate.WaitTimeoutError)",
    "errors": "Exception",
    "all": "BaseException",
}
_RAISED = {
    "error": 'OSError("{}")',
    "reject": 'quorate.Reject("{}")',
    "postpone": f"quorate.Postpone({_SLEEP})",
    "retry": f'quorate.Retry({_SLEEP}) from OSError("{{}}")',
    "panic": 'asyncio.CancelledError("{}")',
}


def render_blocking(name: str, program: p.Program) -> str:
    return _Blocking(program.is_task).handler(name, program)


def render_asyncio(name: str, program: p.Program) -> str:
    return _Asyncio(program.is_task).handler(name, program)


class _Python(ABC):
    DEF: str
    AWAIT: str

    def __init__(self, is_task: bool) -> None:
        self.child_topic = 'task_of(job.topic + ":children")' if is_task else 'job.topic + b":children"'
        self.out_topic = 'job.topic + ":out"' if is_task else 'job.topic + b":out"'
        self.out = Source("    ")

    def handler(self, name: str, program: p.Program) -> str:
        with self.out.nested(f"{self.DEF} {name}(job):"):
            self.block(program.body)
        return self.out.text()

    def block(self, block: p.Block) -> None:
        for statement in block:
            self.statement(statement)
        if not block:
            self.out.line("pass")

    def name(self, name: str) -> str:
        rounds = "".join(f".{{{counter}}}" for counter in self.out.counters)
        return f'f"{name}{rounds}"' if rounds else f'"{name}"'

    def function(self, block: p.Block, value: str = "") -> str:
        if value and not block:
            return f'lambda: "{value}"'
        name = self.out.variable("part")
        with self.out.nested(f"{self.DEF} {name}():"):
            self.block(block)
            if value:
                self.out.line(f'return "{value}"')
        return name

    def call(self, statement: p.Statement) -> str | None:
        """Returns the statement as one call, if it is one."""
        match statement:
            case p.Step(name, body):
                return f"job.step({self.name(name)}, {self.function(body, name)})"
            case p.Sleep(name) if p.uses_inbox(name):
                return f"job.receive({self.name(name)}, timeout={_SLEEP})"
            case p.Wait(name) if p.uses_inbox(name):
                return f"job.receive({self.name(name)})"
            case p.Sleep(name):
                return f"job.sleep({self.name(name)}, {_SLEEP})"
            case p.Wait(name):
                return f"job.wait_for({self.name(name)}{f', timeout={_SLEEP}' * statement.has_timeout})"
            case p.Lock():
                return "job.lock(job.topic)"
            case p.Progress(value):
                return f"job.set_progress({value})"
            case p.Pause(duration_ms):
                return f"{'asyncio' if self.AWAIT else 'time'}.sleep({duration_ms / 1000:g})"
            case p.Stall():
                return "stall(job)"
            case p.Hang():
                return "hang(job)"
            case _:
                return None

    def statement(self, statement: p.Statement) -> None:
        out = self.out
        match statement:
            case p.Step(name) | p.Wait(name):
                out.line(f'expect(job, {self.AWAIT}{self.call(statement)}, "{name}")')
            case p.Sleep(name) if p.uses_inbox(name):
                out.line(f"expect(job, {self.AWAIT}{self.call(statement)}, None)")
            case p.Children():
                self.children(statement)
            case p.Conflict(name):
                out.line(f'if first_time(job, "{name}"): job.transaction.watch("missing", 1)')
            case p.BadCommand():
                out.line('job.transaction.increment("text")')
            case p.Write(name, is_message=True):
                out.line(f"job.transaction.publish({self.out_topic}, {self.name(name)})")
            case p.Write(name):
                out.line(f"job.transaction.increment_field(job.topic, {self.name(name)})")
            case p.Raise(name, kind, is_once):
                condition = f'if first_time(job, "{name}"): ' * is_once
                out.line(f"{condition}raise {_RAISED[kind].format(name)}")
            case p.CancelLater():
                out.line("cancel_after_delivery(job, asyncio.current_task())")
            case p.Loop(body):
                with out.counter() as counter, out.nested(f"for {counter} in range(2):"):
                    self.block(body)
            case p.Poll(body, catches):
                with out.counter() as counter, out.nested(f"for {counter} in rounds(job):"):
                    with out.nested("try:"):
                        self.block(body)
                        out.line("break")
                    out.line(f"except {_CAUGHT[catches]}: pass")
            case p.Try(body, catches, handler):
                self.attempt(body, f"except {_CAUGHT[catches]}:", handler)
            case p.Finally(body, cleanup):
                self.attempt(body, "finally:", cleanup)
            case p.Together(form, branches):
                self.together(form, [self.branch(branch) for branch in branches])
            case p.Around():
                self.around(statement)
            case _:
                out.line(f"{self.AWAIT}{self.call(statement)}")

    def attempt(self, body: p.Block, clause: str, other: p.Block) -> None:
        with self.out.nested("try:"):
            self.block(body)
        with self.out.nested(clause):
            self.block(other)

    def children(self, children: p.Children) -> None:
        variable = self.out.variable("children")
        spawns = [
            f"job.spawn({self.name(name)}, {self.child_topic}, {self.name(name)})" for name in children.names
        ]
        self.out.line(f"{variable} = {self.values(spawns, children.spawns_overlap)}")
        if children.joins:
            self.out.line(f"{self.AWAIT}job.join({variable})")
        if children.reads != "none":
            results = [f"{variable}[{at}].result()" for at in range(len(children.names))]
            expected = ", ".join(f'result_of("{name}")' for name in children.names)
            self.out.line(f"expect(job, {self.values(results, children.reads == 'all')}, [{expected}])")

    def values(self, calls: list[str], overlap: bool) -> str:
        return self.all_of(calls) if overlap else f"[{', '.join(self.AWAIT + call for call in calls)}]"

    @abstractmethod
    def all_of(self, calls: list[str]) -> str: ...

    @abstractmethod
    def branch(self, block: p.Block) -> str: ...

    @abstractmethod
    def together(self, form: p.Combinator, branches: list[str]) -> None: ...

    @abstractmethod
    def around(self, around: p.Around) -> None: ...


class _Blocking(_Python):
    DEF = "def"
    AWAIT = ""

    def all_of(self, calls: list[str]) -> str:
        return f"all_of({', '.join(f'lambda: {call}' for call in calls)})"

    def branch(self, block: p.Block) -> str:
        call = len(block) == 1 and self.call(block[0])
        return f"lambda: {call}" if call else self.function(block)

    def together(self, form: p.Combinator, branches: list[str]) -> None:
        self.out.line(f"{form}_of({', '.join(branches)})")

    def around(self, around: p.Around) -> None:
        form, body = around.form, around.body
        wait = "" if form == "background" else f".result({_TIMEOUTS.get(form, '')})"
        self.out.line(f"in_thread({self.branch(body)}){wait}")


class _Asyncio(_Python):
    DEF = "async def"
    AWAIT = "await "

    def all_of(self, calls: list[str]) -> str:
        return f"await asyncio.gather({', '.join(calls)})"

    def branch(self, block: p.Block) -> str:
        return (len(block) == 1 and self.call(block[0])) or f"{self.function(block)}()"

    def together(self, form: p.Combinator, branches: list[str]) -> None:
        if form == "all":
            self.out.line(self.all_of(branches))
        elif form == "first":
            self.out.line(f"await first_of({', '.join(branches)})")
        else:
            with self.out.nested("async with asyncio.TaskGroup() as group:"):
                for branch in branches:
                    self.out.line(f"group.create_task({branch})")

    def around(self, around: p.Around) -> None:
        form, body = around.form, around.body
        out = self.out
        match form:
            case "long_timeout" | "short_timeout" if around.is_inline:
                with out.nested(f"async with asyncio.timeout({_TIMEOUTS[form]}):"):
                    self.block(body)
            case "long_timeout" | "short_timeout":
                out.line(f"await asyncio.wait_for({self.branch(body)}, {_TIMEOUTS[form]})")
            case "cancel" | "cancelled":
                task = out.variable("task")
                out.line(f"{task} = asyncio.create_task({self.branch(body)})")
                if form == "cancel":
                    out.line(f"await asyncio.sleep({CANCEL_AFTER_MS / 1000})")
                out.line(f"{task}.cancel()")
                out.line(f"await {task}")
            case "shield":
                out.line(f"await asyncio.shield({self.branch(body)})")
            case "thread":
                out.line(f"await through_thread(lambda: {self.branch(body)})")
            case "task":
                out.line(f"await asyncio.create_task({self.branch(body)})")
            case "background":
                out.line(f"asyncio.create_task({self.branch(body)})")
            case "unawaited":
                out.line(self.branch(body))
