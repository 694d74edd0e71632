"""Writes a program as JSON for the interpreter in workers/rust/, and as Rust for people.

The Rust is not compiled. It leaves out the checks of values, `Ok(())`, and the moves of the job.
"""

import json

import program as p
from ownership import has_calls
from source import CANCEL_AFTER_MS, LONG_TIMEOUT_MS, SHORT_TIMEOUT_MS, SLEEP_MS, Source

_SLEEP = f"ms({SLEEP_MS})"
_WRAPPERS = {
    "long_timeout": (f"timeout(ms({LONG_TIMEOUT_MS}), async {{", "}).await??;"),
    "short_timeout": (f"timeout(ms({SHORT_TIMEOUT_MS}), async {{", "}).await??;"),
    "cancel": (f"until(sleep(ms({CANCEL_AFTER_MS})), async {{", "}).await?;"),
    "abort": (f"abort_after(ms({CANCEL_AFTER_MS}), tokio::spawn(async move {{", "})).await??;"),
    "cancelled": ("until(ready(()), async {", "}).await?;"),
    "task": ("tokio::spawn(async move {", "}).await??;"),
    "thread": ("spawn_blocking(|| block_on(async move {", "})).await??;"),
    "background": ("tokio::spawn(async move {", "});"),
    "unawaited": ("drop(async {", "});"),
}
_COMBINATORS = {"all": "try_join!", "group": "join!", "first": "select!", "any": "select_ok!"}
_CAUGHT = {
    "failures": "Err(StepFailed { .. } | WaitTimeout { .. })",
    "errors": "Err(error) if error != Suspended",
    "all": "Err(_)",
}
_RAISED = {
    "error": 'bail!("{}");',
    "reject": 'bail!(Reject::new("{}"));',
    "postpone": f"bail!(Postpone::by({_SLEEP}));",
    "retry": f'bail!(Retry::after({_SLEEP}, "{{}}"));',
    "panic": 'panic!("{}");',
}


def encode(_name: str, program: p.Program) -> str:
    def of_block(block: p.Block) -> object:
        return {"statements": list(map(of_statement, block)), "has_calls": has_calls(block)}

    def of_statement(statement: p.Statement) -> object:
        fields = dict(vars(statement))
        for name in fields.keys() & {"body", "handler", "cleanup"}:
            fields[name] = of_block(fields[name])
        if isinstance(statement, p.Together):
            fields["branches"] = list(map(of_block, statement.branches))
        return {type(statement).__name__: fields}

    return json.dumps(of_block(program.body))


def render(name: str, program: p.Program) -> str:
    renderer = _Renderer()
    renderer.block(program.body, f"async fn {name}(mut job: TaskJob<String>) -> anyhow::Result<()> {{", "}")
    return renderer.out.text()


class _Renderer:
    def __init__(self) -> None:
        self.out = Source("    ")

    def block(self, block: p.Block, opening: str, closing: str = "") -> None:
        with self.out.nested(opening, closing):
            for statement in block:
                self.statement(statement)

    def name(self, name: str) -> str:
        rounds = "".join(f".{{{counter}}}" for counter in self.out.counters)
        return f'format!("{name}{rounds}")' if rounds else f'"{name}"'

    def statement(self, statement: p.Statement) -> None:
        out = self.out
        match statement:
            case p.Step(name, body):
                self.block(body, f"job.step({self.name(name)}, async |job| {{", "}).await?;")
            case p.Children(names):
                spawns = ", ".join(f"job.spawn({self.name(name)}, ..).await?" for name in names)
                out.line(f"let children = [{spawns}];")
                if statement.joins:
                    out.line("job.join(&children).await?;")
                if statement.reads != "none":
                    out.line("for child in &children { job.result(child).await?; }")
            case p.Loop(body):
                with out.counter() as counter:
                    self.block(body, f"for {counter} in 0..2 {{", "}")
            case p.Poll(body, catches):
                with out.counter() as counter, out.nested(f"for {counter} in 0.. {{", "}"):
                    self.attempt(body, catches, (), "break result?")
            case p.Try(body, catches, handler):
                self.attempt(body, catches, handler, "result?")
            case p.Finally(body, cleanup):
                self.block(body, "let result = async {", "}.await;")
                self.block(cleanup, "{", "}")
                out.line("result?;")
            case p.Together(form, branches):
                with out.nested(f"{_COMBINATORS[form]}(", ")?;"):
                    for branch in branches:
                        self.block(branch, "async {", "},")
            case p.Around("cancel", body, is_inline=False):
                self.block(body, *_WRAPPERS["abort"])
            case p.Around(form, body):
                self.block(body, *_WRAPPERS[form])
            case _:
                out.line(self.line_of(statement))

    def attempt(self, body: p.Block, catches: p.Catch, handler: p.Block, otherwise: str) -> None:
        self.block(body, "match async {")
        with self.out.nested("}.await {", "}"):
            self.block(handler, f"{_CAUGHT[catches]} => {{", "}")
            self.out.line(f"result => {otherwise},")

    def line_of(self, statement: p.Statement) -> str:
        match statement:
            case p.Sleep(name):
                call = "receive" if p.uses_inbox(name) else "sleep"
                return f"job.{call}({self.name(name)}, {_SLEEP}).await?;"
            case p.Wait(name):
                call = "receive" if p.uses_inbox(name) else "wait_for"
                return f"job.{call}({self.name(name)}, {_SLEEP if statement.has_timeout else None}).await?;"
            case p.Write(name, is_message=True):
                return f"job.transaction(|tx| tx.publish(out, {self.name(name)}, ..));"
            case p.Write(name):
                return f"job.transaction(|tx| tx.incr_field(job.topic(), {self.name(name)}, 1));"
            case p.Conflict(name):
                return f'if first_time(&job, "{name}") {{ job.transaction(|tx| tx.watch("missing", 1)); }}'
            case p.BadCommand():
                return 'job.transaction(|tx| tx.incr("text", 1));'
            case p.Progress(value):
                return f"job.set_progress({value}).await?;"
            case p.Lock():
                return "job.lock(job.topic()).await?;"
            case p.Raise(name, kind, is_once):
                raised = _RAISED[kind].format(name)
                return f'if first_time(&job, "{name}") {{ {raised} }}' if is_once else raised
            case p.Pause(duration_ms):
                return f"sleep(ms({duration_ms})).await;" if duration_ms else "yield_now().await;"
            case p.Stall():
                return "stall(&job).await;"
            case p.Hang():
                return "hang(&job).await;"
            case _:
                raise ValueError(f"Rust has no {statement}")
