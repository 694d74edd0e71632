"""A saga: an order is charged first, and refunded if it cannot be shipped."""

import quorate

from . import bank, tasks
from .tasks import Order, app

CENTS = {"tea": 450, "cup": 1200, "pot": 3900}


def place(q: quorate.Client, order: Order) -> quorate.TaskHandle[str]:
    return q.task(tasks.orders).submit(order, name=f"order:{order.number}")


def find(q: quorate.Client, number: int) -> quorate.TaskHandle[str] | None:
    return q.task(tasks.orders).find_job(f"order:{number}")


def decide(q: quorate.Client, number: int, is_approved: bool) -> bool:
    """Returns False if the order is unknown, has ended, or was decided before."""
    order = find(q, number)
    try:
        return order is not None and order.signal("approval", is_approved)
    except quorate.JobGoneError:
        return False


@app.handler(tasks.orders)
def fulfil(job: quorate.TaskJob[Order]) -> str:
    payment = job.step("charge", lambda: charge(job))
    try:
        items = job.spawn_many("item", tasks.prices, job.data.items)
        job.join(items)
        total = sum(item.result() for item in items)
        if job.wait_for("approval", timeout=tasks.DAY):
            job.step("ship", lambda: book(job, "shipped_cents", total))
            job.spawn("mail", tasks.mails, f"Order {job.data.number} is on its way.")
            return "shipped"
    except quorate.StepFailedError, quorate.WaitTimeoutError:
        pass
    job.step("refund", lambda: refund(job, payment))
    job.spawn("refund mail", tasks.mails, f"We have refunded {payment}.")
    return "refunded"


@app.handler(tasks.prices)
def price(job: quorate.TaskJob[str]) -> int:
    if job.data not in CENTS:
        raise quorate.Reject(f"we do not sell {job.data}")
    return CENTS[job.data]


def book(job: quorate.TaskJob[Order], total: str, amount: int = 1) -> None:
    """Adds to one of the shop's totals, exactly once."""
    job.transaction.increment_field("{shop}totals", total, amount)


def charge(job: quorate.TaskJob[Order]) -> str:
    book(job, "charges")
    # A step can call the bank twice. The key is the same then.
    return bank.charge(job.data.number, job.idempotency_key("charge"))


def refund(job: quorate.TaskJob[Order], payment: str) -> None:
    book(job, "refunds")
    bank.refund(payment, job.idempotency_key("refund"))
