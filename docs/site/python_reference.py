"""Writes the API reference of the Python library into the directory in the argument, with pdoc."""

import sys
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, get_args, get_origin

import pdoc
import quorate
import quorate._tasks.job


def blocking(result: Any) -> Any:
    """Returns the type that the blocking API has in place of a type of the asyncio API."""
    origin, arguments = get_origin(result), get_args(result)
    if isinstance(result, list):
        return [blocking(parameter) for parameter in result]
    if origin is Awaitable:
        return arguments[0]
    if origin in (AsyncIterator, Callable):
        generic: Any = Callable if origin is Callable else Iterator
        return generic[tuple(map(blocking, arguments))]
    name = getattr(result, "__name__", "")
    return getattr(quorate, name.removeprefix("Async")) if name.startswith("Async") else result


def correct_blocking_methods() -> None:
    """A blocking method wraps a coroutine, whose `async def` and result pdoc would show."""
    members = pdoc.doc.Module.from_name("quorate").members
    for name in [name.removeprefix("Async") for name in members if name.startswith("Async")]:
        kind = members[name]
        assert isinstance(kind, pdoc.doc.Class)
        for method in kind.members.values():
            if isinstance(method, pdoc.doc.Function):
                method.funcdef = "def"
                method.decorators = [text.replace("async", "") for text in method.decorators]
                result = blocking(method.signature.return_annotation)
                method.signature = method.signature.replace(return_annotation=result)
                if "inner" in method.signature.parameters:
                    # Only the library calls this constructor.
                    method.docstring = "@private"


def show_members_of_task_jobs() -> None:
    """pdoc would leave out what these classes inherit, because their base is not public."""
    # Their module imports these only for type checkers, but pdoc evaluates the annotations.
    vars(quorate._tasks.job).update(Client=quorate.Client, AsyncClient=quorate.AsyncClient)
    for name in "TaskJob", "AsyncTaskJob":
        kind = pdoc.doc.Module.from_name("quorate").members[name]
        assert isinstance(kind, pdoc.doc.Class)
        kind.own_members = [member for member in kind.members.values() if member.name != "__init__"]


# The errors name `quorate` as their module, so pdoc would warn about each of their fields.
warnings.filterwarnings("ignore", "Cannot determine where")
correct_blocking_methods()
show_members_of_task_jobs()
pdoc.render.configure(docformat="markdown", show_source=False)
pdoc.pdoc("quorate", "quorate.testing", "quorate.opentelemetry", output_directory=Path(sys.argv[1]))
