"""Revokes tasks that wait in the cluster for their ETA.

Only workers remember a revoke, for three hours or until they restart, so they would run such a
task. A key therefore leads from the task's id to its jobs until the ETA. A revoke replaces each job
by a copy that is due and has expired. A worker discards that copy, and tells the callers and the
chord of the task.
"""

import itertools
import json
import logging
from collections.abc import Iterator
from typing import Any

from kombu import serialization
from kombu.utils.functional import maybe_list

from .._blocking import Client
from .._errors import Error
from .._transaction import Transaction
from ._envelope import Envelope, decode, encode
from ._time_limit import TimeLimit

# A task that is due sooner is like one in a backlog, and is not worth a second write.
_DELAY_MIN = 60
_NOTE_WITHIN = 2.0
_IDS_PER_READ = 1000
_LONG_AGO = "2000-01-01T00:00:00+00:00"

log = logging.getLogger("quorate")


def note_waiting_task(
    client: Client, prefix: str, task: Envelope, delay: float, jobs: dict[str, int]
) -> None:
    """`jobs` has the id in each queue. It raises no error, because the task is sent already."""
    task_id = task["headers"].get("id")
    if delay < _DELAY_MIN or not (task_id and jobs):
        return
    try:
        client.with_timeout(_NOTE_WITHIN).set(_key(prefix, task_id), json.dumps(jobs), ttl=delay)
    except Error as error:
        log.warning("task %r is sent, but only workers will remember a revoke of it: %s", task_id, error)


def revoked_ids(exchange: str, message: Envelope) -> list[Any]:
    """Returns the ids in a control command `revoke`, whose body is not encoded yet."""
    if not exchange.endswith(".pidbox") or exchange.startswith("reply."):
        return []
    # This process has serialized the body, so any format is safe.
    command = serialization.loads(
        message["body"], message["content-type"], message["content-encoding"], force=True
    )
    is_revoke = isinstance(command, dict) and command.get("method") == "revoke"
    return list(maybe_list(command["arguments"].get("task_id")) or ()) if is_revoke else []


def expire_waiting_tasks(limit: TimeLimit, prefix: str, task_ids: list[Any]) -> None:
    for topic, job_id in _waiting_jobs(limit, prefix, task_ids):
        job = limit.client.job(topic, job_id).info()
        if job and job.state == "delayed" and (task := decode(job.body)):
            task["headers"].update(eta=None, expires=_LONG_AGO)
            limit.client.commit(Transaction().remove_jobs(topic, job_id).publish(topic, encode(task)))


def _waiting_jobs(limit: TimeLimit, prefix: str, task_ids: list[Any]) -> Iterator[tuple[str, int]]:
    for batch in itertools.batched(task_ids, _IDS_PER_READ, strict=False):
        for jobs in filter(None, limit.client.get_many(_key(prefix, task_id) for task_id in batch)):
            yield from ((prefix + queue, job_id) for queue, job_id in json.loads(jobs).items())


def _key(prefix: str, task_id: object) -> str:
    return f"{prefix}celery-task-eta-{task_id}"
