"""One turn of shared_tasks.py. It uses only names that both releases have.

Usage: shared_tasks_worker.py TURN TURNS

It submits an order, and lets each open job go on to its next wait. In each delivery, a job prints
its idempotency key, and the values that it has read.
"""

import json
import sys
from typing import Any

from pydantic import BaseModel

import quorate

TURN, TURNS = map(int, sys.argv[1:])


class Payment(BaseModel):
    """No sender sets the currency."""

    cents: int
    currency: str = f"the default of turn {TURN}"
    note: str | None = None


app = quorate.App()
orders, parts, mails = (
    quorate.Task(f"{{shared}}{name}", Payment, Payment, message=int, keep=3600)
    for name in ("orders", "parts", "mails")
)


def report(job: quorate.TaskJob[Payment, int], what: str, value: Any) -> None:
    print(json.dumps([f"{job.topic} {job.first_id} {what}", value]), flush=True)


def wait_for_last_turn(job: quorate.TaskJob[Payment, int]) -> None:
    report(job, "key", job.idempotency_key("pay"))
    report(job, "body", job.data.model_dump())
    for number in range(TURNS):
        stored = job.step(f"step {number}", lambda: Payment(cents=TURN), returns=Payment)
        report(job, f"step {number}", stored.model_dump())
        if job.receive(f"turn {number}") == TURNS - 1:
            return


@app.handler(orders)
def order(job: quorate.TaskJob[Payment, int]) -> Payment:
    def send_mail() -> None:
        job.transaction.submit(mails, job.data)

    job.step("mail", send_mail)
    children = job.spawn_many("part", parts, [Payment(cents=cents) for cents in (1, 1, 2)])
    report(job, "children", [child.id for child in children])
    wait_for_last_turn(job)
    job.join(children)
    assert [child.result().cents for child in children] == [1, 1, 2]
    return job.data


@app.handler(parts)
@app.handler(mails)
def follow(job: quorate.TaskJob[Payment, int]) -> Payment:
    wait_for_last_turn(job)
    return job.data


with quorate.connect() as q:
    q.task(orders).submit(Payment(cents=100 + TURN))
    app.run_until_empty(q)
    for task in orders, parts, mails:
        for waiting in list(q.jobs(task.topic)):
            q.task(task).job(waiting.id).send(TURN)
    app.run_until_empty(q)
