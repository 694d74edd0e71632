"""Programs for the worker of a task."""

import random
from dataclasses import replace

import program as p

_UNDO = (p.Step("undo", (p.Write("write3"),)),)
_TIMED_STEP = p.Around("short_timeout", (p.Step("hotel", (p.Write("write2"), p.Stall())),))
_KNOWN: dict[str, p.Block] = {
    "messages_in_order": (p.Wait("early_inbox1"), p.Wait("early_inbox2"), p.Wait("late_inbox3")),
    "message_after_a_timeout": (p.Loop((p.Sleep("sleep_inbox1"), p.Wait("late_inbox2"))),),
    "retry_keeps_messages": (p.Sleep("sleep_inbox1"), p.Wait("late_inbox2"), p.Children(("bad3",))),
    "caught_receive": (p.Try((p.Wait("late_inbox1"),), "all", _UNDO),),
    "undo_after_a_timeout": (p.Try((_TIMED_STEP,), "errors", _UNDO), p.Sleep("sleep4")),
    "loop_in_a_task": (p.Around("task", (p.Poll((p.Step("step1"), p.Sleep("sleep2")), "all"),)),),
    "receive_against_sleep": (p.Together("first", ((p.Wait("never_inbox1"),), (p.Sleep("sleep2"),))),),
}
KNOWN_TASKS = {name: p.Program(body, is_task=True) for name, body in _KNOWN.items()}


def as_task(program: p.Program, seed: int) -> p.Program:
    """Returns the program as a task, in which most sleeps and waits use `receive`."""
    source = random.Random(seed)
    # If a replay took another path, another receive could get the message.
    kinds = ("sleep", "never") if _may_replay_differently(program.body) else ("sleep", "never", "late")

    def block(statements: p.Block) -> p.Block:
        return tuple(map(convert, statements))

    def convert(it: p.Statement) -> p.Statement:
        match it:
            case p.Sleep(name) | p.Wait(name) if name.startswith(kinds) and source.random() < 0.75:
                return replace(it, name=f"{name}_inbox")
            case p.Step() | p.Loop() | p.Poll() | p.Around():
                return replace(it, body=block(it.body))
            case p.Try():
                return replace(it, body=block(it.body), handler=block(it.handler))
            case p.Finally():
                return p.Finally(block(it.body), block(it.cleanup))
            case p.Together():
                return p.Together(it.form, tuple(map(block, it.branches)))
            case _:
                return it

    return replace(program, body=block(program.body), is_task=True, wants_result=True)


def _may_replay_differently(body: p.Block) -> bool:
    return any(
        isinstance(it, p.Together | p.Around) or (isinstance(it, p.Raise) and it.is_once)
        for it in p.walk(body)
    )
