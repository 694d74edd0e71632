"""Makes a program that fails as short as it can be."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

import program as p
from dialects import Dialect
from fairness import is_fair

_TRIED_AT_ONCE = 12
_ROUNDS_MAX = 12


def shrink(
    program: p.Program, dialect: Dialect, first_failing: Callable[[Sequence[p.Program]], p.Program | None]
) -> p.Program:
    tried = {program}
    for _ in range(_ROUNDS_MAX):
        candidates = [
            it for it in dict.fromkeys(_simpler_programs(program)) if it not in tried and is_fair(it, dialect)
        ]
        candidates = sorted(candidates, key=size_of)[:_TRIED_AT_ONCE]
        if not candidates:
            break
        tried.update(candidates)
        program = first_failing(candidates) or program
    return program


def size_of(program: p.Program) -> int:
    return len(list(p.walk(program.body)))


def _simpler_programs(program: p.Program) -> Iterator[p.Program]:
    yield from (replace(program, body=body) for body in _simpler_blocks(program.body))
    yield replace(program, concurrency=1)
    yield replace(program, has_time_limit=False)
    yield replace(program, is_lock_busy=False)
    yield replace(program, is_interrupted=False)


def _simpler_blocks(block: p.Block) -> Iterator[p.Block]:
    for at, statement in enumerate(block):
        before, after = block[:at], block[at + 1 :]
        yield (statement,)
        yield before + after
        yield from (before + inner + after for inner in p.blocks_of(statement))
        yield from ((*before, simpler, *after) for simpler in _simpler_statements(statement))


def _simpler_statements(statement: p.Statement) -> Iterator[p.Statement]:
    def shorter(block: p.Block) -> Iterator[p.Block]:
        return (simpler for simpler in _simpler_blocks(block) if simpler != block)

    if isinstance(statement, p.Step | p.Loop | p.Poll | p.Try | p.Finally | p.Around):
        yield from (replace(statement, body=body) for body in shorter(statement.body))
    match statement:
        case p.Try(handler=handler):
            yield from (replace(statement, handler=block) for block in shorter(handler))
        case p.Finally(cleanup=cleanup):
            yield from (replace(statement, cleanup=block) for block in shorter(cleanup))
        case p.Together(form, branches):
            for at, branch in enumerate(branches):
                yield from (
                    p.Together(form, (*branches[:at], it, *branches[at + 1 :])) for it in shorter(branch)
                )
        case p.Children(names):
            if len(names) > 1:
                yield from (
                    replace(statement, names=names[:at] + names[at + 1 :]) for at in range(len(names))
                )
            yield replace(statement, spawns_overlap=False)
            yield replace(statement, reads="none")
