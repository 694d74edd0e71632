"""The declaration of a task. It does no I/O."""

import os
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Generic, NamedTuple, TypedDict, TypeForm, TypeVar

from .._arguments import Duration, Value, millis, positive_seconds, word
from .._errors import UsageError
from .._jobs.format import OWN_HEADERS, RESULT_HEADER, check_topic, job_id
from .types import codec_of

Body = TypeVar("Body")
Result = TypeVar("Result")
Inbox = TypeVar("Inbox", default=Any)

_PLAIN_JSON: Any = Any
_KEEP_MS_MAX = 400 * 86_400_000


class ChildOptions(TypedDict, total=False):
    headers: Mapping[str, Value] | None
    tenant: str | None
    priority: int | None
    delay: Duration | None
    at: datetime | None
    ttl: Duration | None


class JobOptions(ChildOptions, total=False):
    name: str | None
    key: str | None
    unique: str | None


class Retention(NamedTuple):
    """What a task needs from its topic."""

    topic: bytes
    keep_ms: int
    has_history: bool


class Task(Generic[Body, Result, Inbox]):
    """A kind of job, declared once for its senders and its workers.

        orders = quorate.Task("{shop}orders", Order, Receipt, keep=timedelta(days=7))
        handle = q.task(orders).submit(order, name="order:7")

    `body`, `result` and `message` are types that Pydantic can convert, such as dataclasses; install
    `quorate[pydantic]`. `Any` means plain JSON. `message` is for the inbox of a job.

    For the time `keep` after the end of a job, its name refuses duplicates. Its history and its
    result stay as long. Without `history`, no bodies are kept.

    All fields of a Pydantic model are stored, and unset ones arrive as unset, as a partial update
    needs. `exclude_unset=True` leaves these out of the JSON, and with False they arrive as set.
    """

    _advice_for_word = "pass task.topic, or submit and run its jobs through client.task(task)"

    def __init__(
        self,
        topic: str,
        body: TypeForm[Body],
        result: TypeForm[Result],
        *,
        keep: Duration,
        message: TypeForm[Inbox] = _PLAIN_JSON,
        history: bool = True,
        exclude_unset: bool | None = None,
    ) -> None:
        check_topic(text_word("topic", topic))
        if topic.endswith(".dlq"):
            raise UsageError("a topic of dead letters cannot have a task; give its name to app.handler")
        keep_ms = int(millis("keep", positive_seconds("keep", keep)))
        if keep_ms > _KEEP_MS_MAX:
            raise UsageError(f"keep must be 400 days or less, not {keep}")
        if not isinstance(history, bool):
            raise TypeError(f"history must be True or False, not {history!r}")
        if not isinstance(exclude_unset, bool | None):
            raise TypeError(f"exclude_unset must be True or False, not {exclude_unset!r}")
        self._exclude_unset = exclude_unset
        self._retention = Retention(word(topic), keep_ms, history)
        self._body = codec_of(body, exclude_unset)
        self._result = codec_of(result, exclude_unset)
        self._message = codec_of(message, exclude_unset)

    def __repr__(self) -> str:
        return f"<task {self.topic!r}>"

    @property
    def topic(self) -> str:
        """The topic of its jobs, for calls such as `history` and `configure_topic`."""
        return self._retention.topic.decode()

    def _options(self, given: Mapping[str, Any], allowed: frozenset[str]) -> dict[str, Any]:
        """Returns the options for `publish`."""
        for name, value in given.items():
            if name not in allowed:
                advice = "; use job.transaction.submit for it" if name in JobOptions.__optional_keys__ else ""
                raise TypeError(
                    f"this call has no option {name!r}, only {', '.join(sorted(allowed))}{advice}"
                )
            if value is not None and name in ("name", "key", "tenant", "unique"):
                text_word(name, value)
        if given.get("name") is not None and given.get("unique") is not None:
            raise UsageError(
                "a job cannot have both name and unique; "
                "use name to run it once, or unique to merge waiting jobs"
            )
        headers = {**(given.get("headers") or {}), RESULT_HEADER: self._retention.keep_ms}
        for name in OWN_HEADERS:
            headers.pop(name, None)
        return {**given, "headers": headers}

    def _stored_message(self, message: object) -> bytes:
        stored = self._message.to_stored("the message", message)
        if stored == b"json:null":
            raise TypeError("a message cannot be None, because receive returns that at its timeout")
        return stored

    def _send_words(self, job: int | str, stored: bytes, id: str | None) -> list[bytes]:
        id_word = text_word("id", os.urandom(16).hex() if id is None else id)
        return [b"QSIGNAL", self._retention.topic, word(job_id(job)), id_word, stored, b"INBOX"]


def check_task(task: object) -> None:
    if not isinstance(task, Task):
        raise TypeError(f"expected a quorate.Task, not {type(task).__name__}")


def text_word(what: str, text: str) -> bytes:
    if not isinstance(text, str):
        raise TypeError(f"{what} must be a str, not {type(text).__name__}")
    if not text:
        raise UsageError(f"{what} must not be empty")
    return word(text)
