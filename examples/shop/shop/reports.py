"""A nightly schedule, whose job reports the right day even if it runs late."""

from datetime import UTC, datetime

import quorate

from . import services, tasks
from .tasks import app

app.schedule(tasks.reports, "nightly", None, cron="0 3 * * *")


@app.handler(tasks.reports, concurrency=1, time_limit=600)
def report(job: quorate.TaskJob[None]) -> int:
    # A job that a person has submitted has no scheduled time.
    day = (job.scheduled_at or datetime.now(UTC)).date() - tasks.DAY
    cents = services.revenue_cents(day)
    job.transaction.submit(tasks.mails, f"The revenue of {day} was {cents} cents.")
    return cents
