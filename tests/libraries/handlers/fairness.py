"""Recognizes programs that would spin, crash or not compile through no fault of their library."""

import program as p
from dialects import Dialect
from ownership import compiles

_CANCELLING = ("first", "group", "short_timeout", "long_timeout", "cancel", "cancelled")


def is_fair(program: p.Program, dialect: Dialect) -> bool:
    if dialect.has_ownership and not compiles(program.body):
        return False
    return all(_is_fair(statement, dialect) for statement in p.walk(program.body))


def _is_fair(statement: p.Statement, dialect: Dialect) -> bool:
    match statement:
        case p.Raise(kind="postpone"):
            return statement.is_once
        case p.Poll(body):
            # Unless each round begins with a call, the library has no means to end the loop.
            return bool(body) and isinstance(body[0], p.Call) and not any(map(_fails_again, p.walk(body)))
        case p.Together() | p.Around():
            inner = [it for block in p.blocks_of(statement) for it in p.walk(block)]
            if dialect.has_contexts and statement.form in _CANCELLING:
                return not any(isinstance(it, p.Poll) or _needs_the_handlers_task(it) for it in inner)
            return not any(map(_needs_the_handlers_task, inner))
        case _:
            return True


def _needs_the_handlers_task(statement: p.Statement) -> bool:
    return isinstance(statement, p.Hang) or (isinstance(statement, p.Raise) and statement.kind == "panic")


def _fails_again(statement: p.Statement) -> bool:
    match statement:
        case p.Raise():
            return not statement.is_once
        case p.Wait():
            return statement.has_timeout
        case p.Children():
            return any(name.startswith("bad") for name in statement.names)
        case p.Around():
            return statement.form in ("short_timeout", "cancel", "cancelled")
        case _:
            return isinstance(statement, p.Hang | p.Stall | p.BadCommand)
