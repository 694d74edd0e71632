"""Writes a program in JavaScript. workers/typescript.mjs has the functions that it calls."""

import json

import program as p
from source import LONG_TIMEOUT_MS, SHORT_TIMEOUT_MS, SLEEP_MS, Source

_TIMEOUTS_MS = {"long_timeout": LONG_TIMEOUT_MS, "short_timeout": SHORT_TIMEOUT_MS}
_COMBINATORS = {
    "all": "Promise.all",
    "first": "Promise.race",
    "group": "allSettledOrThrow",
    "any": "Promise.any",
}
_THROWN_AGAIN = {
    "failures": "!(error instanceof quorate.StepFailedError || error instanceof quorate.WaitTimeoutError)",
    "errors": "error instanceof quorate.Suspended",
}
_THROWN = {
    "error": 'new Error("{}")',
    "reject": 'new quorate.Reject("{}")',
    "postpone": f"new quorate.Postpone({SLEEP_MS})",
    "retry": f'Object.assign(new quorate.Retry({SLEEP_MS}), {{{{ message: "{{}}" }}}})',
}


def render(name: str, program: p.Program) -> str:
    renderer = _Renderer(program.is_task)
    with renderer.out.nested(f"export async function {name}(job) {{", "}"):
        renderer.block(program.body)
    return renderer.out.text()


class _Renderer:
    def __init__(self, is_task: bool) -> None:
        self.child_topic = "taskOf(`${job.topic}:children`)" if is_task else "`${job.topic}:children`"
        self.out = Source("  ")

    def block(self, block: p.Block) -> None:
        for statement in block:
            self.statement(statement)

    def name(self, name: str) -> str:
        rounds = "".join(f".${{{counter}}}" for counter in self.out.counters)
        return f"`{name}{rounds}`" if rounds else f'"{name}"'

    def function(self, block: p.Block, value: str = "") -> str:
        if value and not block:
            return f'() => "{value}"'
        name = self.out.variable("part")
        with self.out.nested(f"const {name} = async () => {{", "};"):
            self.block(block)
            if value:
                self.out.line(f'return "{value}";')
        return name

    def call(self, statement: p.Statement) -> str | None:
        """Returns the statement as one call, if it is one."""
        match statement:
            case p.Step(name, body):
                return f"job.step({self.name(name)}, {self.function(body, name)})"
            case p.Sleep(name) if p.uses_inbox(name):
                return f"job.receive({self.name(name)}, {{ timeout: {SLEEP_MS} }})"
            case p.Wait(name) if p.uses_inbox(name):
                return f"job.receive({self.name(name)})"
            case p.Sleep(name):
                return f"job.sleep({self.name(name)}, {SLEEP_MS})"
            case p.Wait(name):
                options = f", {{ timeout: {SLEEP_MS} }}" * statement.has_timeout
                return f"job.waitFor({self.name(name)}{options})"
            case p.Lock():
                return "job.lock(job.topic)"
            case p.Progress(value):
                return f"job.setProgress({value})"
            case p.Pause(duration_ms):
                return f"sleep({duration_ms})" if duration_ms else "Promise.resolve()"
            case p.Stall():
                return "stall(job)"
            case p.Hang():
                return "hang(job)"
            case _:
                return None

    def promise(self, block: p.Block) -> str:
        return (len(block) == 1 and self.call(block[0])) or f"{self.function(block)}()"

    def statement(self, statement: p.Statement) -> None:
        out = self.out
        match statement:
            case p.Step(name) | p.Wait(name):
                out.line(f'expect(job, await {self.call(statement)}, "{name}");')
            case p.Sleep(name) if p.uses_inbox(name):
                out.line(f"expect(job, await {self.call(statement)}, null);")
            case p.Children():
                self.children(statement)
            case p.Conflict(name):
                out.line(f'if (firstTime(job, "{name}")) job.transaction.watch("missing", 1);')
            case p.BadCommand():
                out.line('job.transaction.increment("text");')
            case p.Write(name, is_message=True):
                out.line(f"job.transaction.publish(`${{job.topic}}:out`, {self.name(name)});")
            case p.Write(name):
                out.line(f"job.transaction.incrementField(job.topic, {self.name(name)});")
            case p.Raise(name, kind, is_once):
                condition = f'if (firstTime(job, "{name}")) ' * is_once
                out.line(f"{condition}throw {_THROWN[kind].format(name)};")
            case p.Loop(body):
                with out.counter() as counter, out.nested(f"for (const {counter} of [0, 1]) {{", "}"):
                    self.block(body)
            case p.Poll(body, catches):
                with out.counter() as counter, out.nested(f"for (const {counter} of rounds(job)) {{", "}"):
                    with out.nested("try {"):
                        self.block(body)
                        out.line("break;")
                    self.catch(catches, ())
            case p.Try(body, catches, handler):
                with out.nested("try {"):
                    self.block(body)
                self.catch(catches, handler)
            case p.Finally(body, cleanup):
                with out.nested("try {"):
                    self.block(body)
                with out.nested("} finally {", "}"):
                    self.block(cleanup)
            case p.Together(form, branches):
                promises = ", ".join(map(self.promise, branches))
                out.line(f"await {_COMBINATORS[form]}([{promises}]);")
            case p.Around(form, body):
                self.around(form, self.promise(body))
            case _:
                out.line(f"await {self.call(statement)};")

    def catch(self, catches: p.Catch, handler: p.Block) -> None:
        if catches == "all" and not handler:
            self.out.line("} catch {}")
            return
        with self.out.nested("} catch (error) {", "}"):
            if catches != "all":
                self.out.line(f"if ({_THROWN_AGAIN[catches]}) throw error;")
            self.block(handler)

    def around(self, form: p.Wrapper, promise: str) -> None:
        if form in _TIMEOUTS_MS:
            self.out.line(f"await Promise.race([{promise}, timeout({_TIMEOUTS_MS[form]})]);")
        elif form == "task":
            self.out.line(f"await new Promise(setImmediate).then(() => {promise});")
        elif form == "unawaited" and promise.startswith("job."):
            self.out.line(f"{promise};")
        else:
            self.out.line(f"{promise}.catch(() => {{}});")

    def children(self, children: p.Children) -> None:
        variable = self.out.variable("children")
        spawns = [
            f"job.spawn({self.name(name)}, {self.child_topic}, {self.name(name)})" for name in children.names
        ]
        self.out.line(f"const {variable} = {_values(spawns, children.spawns_overlap)};")
        if children.joins:
            self.out.line(f"await job.join({variable});")
        if children.reads != "none":
            results = [f"{variable}[{at}].result()" for at in range(len(children.names))]
            expected = f"{json.dumps(children.names)}.map(resultOf)"
            self.out.line(f"expect(job, {_values(results, children.reads == 'all')}, {expected});")


def _values(calls: list[str], overlap: bool) -> str:
    if overlap:
        return f"await Promise.all([{', '.join(calls)}])"
    return f"[{', '.join(f'await {call}' for call in calls)}]"
