"""Lets an application run code around each publication and each job."""

import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from typing import Any

from ._arguments import Value, header_options, shown
from ._errors import RefusedError, has_cause
from ._jobs.format import IDENTITY_HEADER, uuid_of
from ._worker.job import Job
from ._worker.lease import JobLease

_NO_HOOKS = contextlib.nullcontext()
_WORDS_OF_OPTION = {b"HEADER": 3, b"FENCE": 3, b"FULL": 1, b"PARENT": 4}


@dataclass(kw_only=True)
class Publication:
    """A message on its way to the cluster. A hook may change its two kinds of headers."""

    topic: bytes
    body: bytes
    headers: dict[str, Value]
    optional_headers: dict[str, Value] = field(default_factory=dict)
    """They are left out if they are too large."""
    id: int | None = None
    """It is set when the message is stored."""


class Hook:
    """The base of the argument of `add_hook`. Override any of its methods.

    Each returns a plain context manager, also with asyncio. It sees the exception of its block, and
    can raise another one, but cannot suppress it.
    """

    def around_publish(self, message: Publication) -> AbstractContextManager[object]:
        """Surrounds the storing of a message; for one in a transaction, the commit."""
        return contextlib.nullcontext()

    def around_handle(self, job: Job) -> AbstractContextManager[object]:
        """Surrounds the handler of a worker, which sees the context variables that it sets.

        The commit comes later, and can still fail. `Job.on_outcome` tells how the job has ended.
        """
        return contextlib.nullcontext()

    def around_step(self, job: Job, name: bytes) -> AbstractContextManager[object]:
        """Surrounds the function of a step and its commit. A step that is stored does not run."""
        return contextlib.nullcontext()


@contextlib.contextmanager
def _entered(manager: AbstractContextManager[object], run: Callable[..., object]) -> Iterator[None]:
    run(manager.__enter__)
    try:
        yield
    except BaseException as error:
        run(manager.__exit__, type(error), error, error.__traceback__)
        raise
    run(manager.__exit__, None, None, None)


def around_handle(hooks: Sequence[Hook], job: Job) -> AbstractContextManager[object]:
    return _all_entered(hook.around_handle(job) for hook in hooks)


def around_step(hooks: Sequence[Hook], job: Job, name: bytes) -> AbstractContextManager[object]:
    return _all_entered(hook.around_step(job, name) for hook in hooks) if hooks else _NO_HOOKS


@contextlib.contextmanager
def _all_entered(managers: Iterable[AbstractContextManager[object]]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for manager in managers:
            stack.enter_context(_entered(manager, lambda call, *args: call(*args)))
        yield


async def publish_with_hooks(
    hooks: Sequence[Hook],
    commands: list[list[bytes]],
    send: Callable[[list[list[bytes]]], Awaitable[list[Any]]],
    context: Context | None = None,
) -> list[Any]:
    """`send` executes all commands or none, and returns their replies."""
    if not hooks:
        return await send(commands)
    parsed = {at: _parse(words) for at, words in enumerate(commands) if _is_publication(words)}
    required, complete = list(commands), list(commands)
    with contextlib.ExitStack() as stack:
        for at, (words, message) in parsed.items():
            # Otherwise each message would see the variables that were set for the one before.
            run = (copy_context() if context is None else context.copy()).run
            for hook in hooks:
                stack.enter_context(_entered(run(hook.around_publish, message), run))
            required[at] = words + header_options(message.headers)
            complete[at] = words + header_options(message.optional_headers | message.headers)
        try:
            replies = await send(complete)
        except RefusedError as error:
            if complete == required or not has_cause(error, "too_large"):
                raise
            replies = await send(required)
        for at, (_, message) in parsed.items():
            message.id = published_id(replies[at])
    return replies


def _is_publication(words: list[bytes]) -> bool:
    return len(words) >= 3 and words[0].upper() == b"PUB"


def option_in(words: list[bytes], name: bytes) -> bytes | None:
    """Returns the value of an option, if the command is a PUB that has it."""
    options = _options(words) if _is_publication(words) else ()
    return next((option[-1] for option in options if option[0].upper() == name), None)


def with_identities(commands: list[list[bytes]], parent: JobLease, step: bytes) -> list[list[bytes]]:
    """Gives each published job idempotency keys that stay the same after a restore."""
    result, header = list(commands), IDENTITY_HEADER.encode()
    jobs = {
        at: (words[1], option_in(words, b"NAME") or b"")
        for at, words in enumerate(commands)
        if _is_publication(words)
    }
    if not jobs:
        return result
    parent_key, sizes = parent.idempotency_key(b"").encode(), Counter(jobs.values())
    numbers: Counter[tuple[bytes, ...]] = Counter()
    for at, job in jobs.items():
        words = commands[at]
        # Several jobs may come in another order next time. A single one may have a new timestamp.
        body = words[2:3] if sizes[job] > 1 else []
        identity = uuid_of(b"follow-up", parent_key, step, *job, b"%d" % numbers[*job, *body], *body)
        numbers[*job, *body] += 1
        if header not in words[3:]:
            result[at] = [*words, b"HEADER", header, identity.encode()]
    return result


def published_id(reply: Any) -> Any:
    """Takes the reply to a PUB with or without FULL."""
    return reply["id"] if isinstance(reply, dict) else reply


def _options(words: list[bytes]) -> Iterator[list[bytes]]:
    at = 3
    while at < len(words):
        option = words[at : at + _WORDS_OF_OPTION.get(words[at].upper(), 2)]
        yield option
        at += len(option)


def _parse(words: list[bytes]) -> tuple[list[bytes], Publication]:
    """Takes the headers out of a PUB."""
    rest, message = words[:3], Publication(topic=words[1], body=words[2], headers={})
    for option in _options(words):
        if option[0].upper() == b"HEADER" and len(option) == 3:
            message.headers[shown(option[1])] = option[2]
        else:
            rest += option
    return rest, message
