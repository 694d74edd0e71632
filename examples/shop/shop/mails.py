"""Mails to the staff, and newsletters, which fan out to a letter for each customer."""

import quorate

from . import services, tasks
from .customers import EMAILS
from .tasks import Letter, Newsletter, app


@app.handler(tasks.mails, time_limit=30)
def mail_staff(job: quorate.TaskJob[str]) -> None:
    services.send_mail("staff@example.com", job.data, job.idempotency_key("mail"))


@app.handler(tasks.newsletters)
def send_newsletter(job: quorate.TaskJob[Newsletter]) -> int:
    """Returns the number of letters. A job has room for some thousand children."""
    if not job.data.text.strip():
        raise quorate.Reject("the text is empty")
    # As a step, the list stays the same when customers change during the job.
    emails = job.step("recipients", lambda: [it.decode() for it in job.client.get_hash(EMAILS).values()])
    children = job.spawn_many("letter", tasks.letters, [Letter(email, job.data.text) for email in emails])
    job.set_progress({"letters": len(children)})
    job.join(children)
    return len(children)


@app.handler(tasks.letters, concurrency=4, time_limit=30)
def send_letter(job: quorate.TaskJob[Letter]) -> None:
    services.send_mail(job.data.email, job.data.text, job.idempotency_key("mail"))
