"""A debounced task: many changes of a customer lead to one update of the search index."""

import quorate

from . import services, tasks
from .tasks import Customer, app

EMAILS = "{shop}emails"


@app.handler(tasks.customer_changes)
def change(job: quorate.TaskJob[Customer]) -> None:
    customer = job.data
    job.transaction.set_fields(EMAILS, {str(customer.id): customer.email})
    # A waiting job keeps its first body. So the body is only an id, and the handler reads the rest.
    job.transaction.submit(tasks.reindexing, customer.id, unique=str(customer.id), delay=5)


@app.handler(tasks.reindexing, concurrency=2, time_limit=30)
def reindex(job: quorate.TaskJob[int]) -> None:
    if email := job.client.get_field(EMAILS, str(job.data)):
        services.index_customer(job.data, email.decode())
