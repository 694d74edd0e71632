"""A schedule with an interval, whose job submits follow-up jobs."""

import quorate

from . import services, tasks
from .tasks import app

app.schedule(tasks.stock_checks, "regular", None, every=300, overlap=False)


@app.handler(tasks.stock_checks)
def check(job: quorate.TaskJob[None]) -> None:
    for item in services.items_low_in_stock():
        # The name refuses a second purchase until the task's `keep`, a day, is over.
        job.transaction.submit(tasks.purchases, item, name=item)


@app.handler(tasks.purchases)
def buy(job: quorate.TaskJob[str]) -> None:
    services.buy(job.data, job.idempotency_key("buy"))
