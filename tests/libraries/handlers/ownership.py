"""Recognizes programs that the compiler of Rust refuses: each call borrows the job mutably.

All other statements use a clone of the job's context.
"""

import program as p


def has_calls(block: p.Block) -> bool:
    return any(isinstance(it, p.Call) for it in p.walk(block))


def compiles(block: p.Block, is_needed_later: bool = False, may_move: bool = True) -> bool:
    """`is_needed_later` says whether a call can follow the block."""
    return all(
        _compiles(statement, is_needed_later or has_calls(block[at + 1 :]), may_move)
        for at, statement in enumerate(block)
        if has_calls((statement,))
    )


def _compiles(statement: p.Statement, is_needed_later: bool, may_move: bool) -> bool:
    may_lose = may_move and not is_needed_later
    match statement:
        case p.Step(_, body):
            return not has_calls(body)
        case p.Children():
            return not statement.spawns_overlap and statement.reads != "all"
        case p.Loop(body) | p.Poll(body):
            return compiles(body, True, may_move)
        case p.Try(body, _, after) | p.Finally(body, after):
            return compiles(body + after, is_needed_later, may_move)
        case p.Around("task" | "thread", body):
            # It returns the job with its result.
            return may_move and compiles(body, is_needed_later)
        case p.Around("background", body) | p.Around("cancel", body, is_inline=False):
            return may_lose and compiles(body)
        case p.Around() | p.Together():
            # A future that is dropped cannot return the job, but `join!` drops none.
            users = list(filter(has_calls, p.blocks_of(statement)))
            may_move_inside = may_move if statement.form == "group" else may_lose
            return len(users) == 1 and compiles(users[0], is_needed_later, may_move_inside)
        case _:
            return True
