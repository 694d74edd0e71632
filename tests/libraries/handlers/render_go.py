"""Writes a program in Go. workers/go/ has the functions that it calls."""

import program as p
from source import CANCEL_AFTER_MS, LONG_TIMEOUT_MS, SHORT_TIMEOUT_MS, SLEEP_MS, Source

_SLEEP = f"{SLEEP_MS}*time.Millisecond"
_WRAPPERS = {
    "long_timeout": f"withTimeout(ctx, {LONG_TIMEOUT_MS}*time.Millisecond, ",
    "short_timeout": f"withTimeout(ctx, {SHORT_TIMEOUT_MS}*time.Millisecond, ",
    "cancel": f"withCancelAfter(ctx, {CANCEL_AFTER_MS}*time.Millisecond, ",
    "cancelled": "withCancelled(ctx, ",
    "shield": "withoutCancel(ctx, ",
    "task": "allOf(ctx, ",
    "background": "inBackground(ctx, ",
}
_RETURNED = {
    "failures": "!errors.Is(err, quorate.ErrStepFailed) && !errors.Is(err, quorate.ErrWaitTimeout)",
    "errors": "errors.Is(err, quorate.ErrSuspended)",
}
_RAISED = {
    "error": 'return errors.New("{}")',
    "reject": 'return quorate.Reject(errors.New("{}"))',
    "postpone": f"return quorate.Postpone({_SLEEP})",
    "retry": f'return quorate.RetryAfter({_SLEEP}, errors.New("{{}}"))',
    "panic": 'panic("{}")',
}
_FUNCTION = "func(ctx context.Context) error {"
_CHECK = "; err != nil { return err }"


def render(name: str, program: p.Program) -> str:
    renderer = _Renderer(program.is_task)
    with renderer.out.nested(f"func {name}(ctx context.Context, job *quorate.Delivery) error {{", "}"):
        renderer.body(program.body)
    return renderer.out.text()


class _Renderer:
    def __init__(self, is_task: bool) -> None:
        self.spawns = "taskSpawns" if is_task else "spawns"
        self.out = Source("\t")

    def block(self, block: p.Block) -> None:
        for statement in block:
            self.statement(statement)

    def body(self, block: p.Block) -> None:
        self.block(block)
        self.out.line("return nil")

    def name(self, name: str) -> str:
        counters = self.out.counters
        return (
            f'fmt.Sprintf("{name}{".%d" * len(counters)}", {", ".join(counters)})'
            if counters
            else f'"{name}"'
        )

    def checked(self, call: str) -> None:
        self.out.line(f"if err := {call}{_CHECK}")

    def with_functions(self, start: str, *blocks: p.Block) -> None:
        """Writes a call whose last arguments are functions."""
        for at, block in enumerate(blocks):
            with self.out.nested(f"}}, {_FUNCTION}" if at else f"if err := {start}{_FUNCTION}"):
                self.body(block)
        self.out.line(f"}}){_CHECK}")

    def statement(self, statement: p.Statement) -> None:
        out = self.out
        match statement:
            case p.Step(name, ()):
                self.checked(f"step(ctx, job, {self.name(name)}, nothing)")
            case p.Step(name, body):
                self.with_functions(f"step(ctx, job, {self.name(name)}, ", body)
            case p.Sleep(name) if p.uses_inbox(name):
                self.checked(f"receive(ctx, job, {self.name(name)}, {_SLEEP})")
            case p.Wait(name) if p.uses_inbox(name):
                self.checked(f"receive(ctx, job, {self.name(name)}, 0)")
            case p.Sleep(name):
                self.checked(f"job.Sleep(ctx, {self.name(name)}, {_SLEEP})")
            case p.Wait(name):
                self.checked(
                    f"waitFor(ctx, job, {self.name(name)}, {_SLEEP if statement.has_timeout else 0})"
                )
            case p.Children():
                self.children(statement)
            case p.Conflict(name):
                out.line(f'if firstTime(job, "{name}") {{ job.Tx().Watch("missing", 1) }}')
            case p.BadCommand():
                out.line('job.Tx().Increment("text", 1)')
            case p.Progress(value):
                self.checked(f"job.SetProgress(ctx, {value})")
            case p.Write(name, is_message=True):
                out.line(f'job.Tx().Do("PUB", job.Topic+":out", {self.name(name)})')
            case p.Write(name):
                out.line(f"job.Tx().IncrementField(job.Topic, {self.name(name)}, 1)")
            case p.Lock():
                out.line(f"if _, err := job.Lock(ctx, job.Topic){_CHECK}")
            case p.Raise(name, kind, is_once):
                raised = _RAISED[kind].format(name)
                out.line(f'if firstTime(job, "{name}") {{ {raised} }}' if is_once else raised)
            case p.Pause(duration_ms):
                out.line(
                    f"time.Sleep({duration_ms} * time.Millisecond)" if duration_ms else "runtime.Gosched()"
                )
            case p.Stall():
                self.checked("stall(ctx, job)")
            case p.Hang():
                self.checked("hang(ctx, job)")
            case p.Loop(body):
                with out.counter() as i, out.nested(f"for {i} := 0; {i} < 2; {i}++ {{", "}"):
                    self.block(body)
            case p.Poll(body, catches):
                with out.counter() as i, out.nested(f"for {i} := range rounds(job) {{", "}"):
                    self.attempt(body, catches, ())
                    out.line("} else { break }")
            case p.Try(body, catches, handler):
                self.attempt(body, catches, handler)
                out.line("}")
            case p.Finally(body, cleanup):
                self.with_functions("withDeferred(ctx, ", body, cleanup)
            case p.Together(form, branches):
                self.with_functions(f"{form}Of(ctx, ", *branches)
            case p.Around(form, body):
                self.with_functions(_WRAPPERS[form], body)
            case _:
                raise ValueError(f"Go has no {statement}")

    def attempt(self, body: p.Block, catches: p.Catch, handler: p.Block) -> None:
        """The caller writes the closing brace."""
        with self.out.nested("if err := func() error {"):
            self.body(body)
        with self.out.nested("}(); err != nil {"):
            if catches != "all":
                self.out.line(f"if {_RETURNED[catches]} {{ return err }}")
            self.block(handler)

    def children(self, children: p.Children) -> None:
        variable = self.out.variable("children")
        names = ", ".join(map(self.name, children.names))
        self.out.line(f"{variable} := newFamily(job, {names})")
        self.checked(
            f"{'allOf' if children.spawns_overlap else 'eachOf'}(ctx, {variable}.{self.spawns}()...)"
        )
        if children.joins:
            self.checked(f"job.Join(ctx, {variable}.spawned()...)")
        if children.reads != "none":
            self.checked(f"{children.reads}Of(ctx, {variable}.results()...)")
