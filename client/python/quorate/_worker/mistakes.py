"""Warns of likely mistakes in a handler. A program may do the same on purpose."""

import logging
from typing import Any

from .._arguments import shown
from .._errors import UsageError
from .._hooks import published_id, published_name
from .lease import JobLease

_EARLY_RELEASE = "job.transaction was written under a lock that is released before the commit; use job.lock"
_TESTED_CALL = (
    "the handler of %s tests a call such as job.wait_for or job.step without await, so it tests the call "
    "and not its value. Write: if await job.wait_for(...)"
)
_UNSENT = (
    "%s %s, but job.transaction has a message for %r that is sent only when the job finishes. To send it "
    'before the wait, add it inside a step: job.step("send", send), where send() calls '
    "job.transaction.publish(...)"
)
_OWN_NAME = (
    "%s publishes a job with its own name %r, which is a duplicate, so nothing is stored. Give each "
    "successor a unique name, for example with a sequence number"
)
_DROPPED = (
    "%s has committed, but its message for job %s of %r is dropped, because that job is gone or has closed "
    "its inbox. If the message must arrive, submit a job that sends it"
)
_LARGE_RESULT = "the result of %s has %d bytes, so the history does not keep it; its limit is 64 KiB"

log = logging.getLogger("quorate")


class Mistakes:
    """Each warning comes once in a run of a worker, because each job would repeat it."""

    def __init__(self) -> None:
        self._warned: dict[str, object] = {}

    def warn_of_early_release(self) -> None:
        self._warn(_EARLY_RELEASE)

    def note_tested_call(self, lease: JobLease, is_task: bool) -> None:
        if is_task:
            raise UsageError(_TESTED_CALL % lease.label)
        self._warn(_TESTED_CALL, lease.label)

    def warn_of_large_result(self, lease: JobLease, size_bytes: int) -> None:
        self._warn(_LARGE_RESULT, lease.label, size_bytes)

    def check_unsent(self, lease: JobLease, waits_for: str, commands: list[list[bytes]]) -> None:
        """A job may wait for the answer to a message that is still in its transaction."""
        for words in commands:
            if len(words) > 1 and words[0].upper() in (b"PUB", b"QSIGNAL"):
                self._warn(_UNSENT, lease.label, waits_for, shown(words[1]))
                return

    def check_replies(self, lease: JobLease, commands: list[list[bytes]], replies: list[Any]) -> None:
        """Finds a successor that is a duplicate of the running job, and dropped messages."""
        row = lease.row
        first_id = row["first_id"]
        # A dead letter holds its name in the topic in which it has died.
        topic = row.get("topic") or lease.message.topic
        for words, reply in zip(commands, replies, strict=False):
            name = published_name(words) if words[1:2] == [topic] else None
            if name is not None and published_id(reply) == first_id:
                self._warn(_OWN_NAME, lease.label, shown(name))
            if reply is None and words[0] == b"QSIGNAL" and words[5:] == [b"INBOX"]:
                log.warning(_DROPPED, lease.label, shown(words[2]), shown(words[1]))

    def _warn(self, text: str, *values: object) -> None:
        # Of several threads, only one stores its mark.
        if self._warned.setdefault(text, mark := object()) is mark:
            log.warning(text, *values)
