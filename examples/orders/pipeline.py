"""An order pipeline with durable steps. Start a worker with `python pipeline.py`."""

from datetime import timedelta

from typing_extensions import TypedDict

import bank
import quorate

# One tag puts the topics and the keys into one shard, so a step commits with its writes.
ORDERS, PRICES, MAILS = "{shop}orders", "{shop}prices", "{shop}mails"
APPROVAL_SECONDS = 24 * 3600
# The longest time after which a sender repeats an order. A later repetition would be charged again.
KEEP = timedelta(days=30)
CENTS = {"tea": 450, "cup": 1200, "pot": 3900}


class Order(TypedDict):
    number: int
    items: list[str]


order_task = quorate.Task(ORDERS, Order, str, keep=KEEP)
price_task = quorate.Task(PRICES, str, int, keep=timedelta(hours=1))
mail_task = quorate.Task(MAILS, str, None, keep=KEEP)
q = quorate.Client()


def place(number: int, items: list[str]) -> quorate.TaskHandle[str]:
    return q.task(order_task).submit(Order(number=number, items=items), name=f"order:{number}")


def find(number: int) -> quorate.TaskHandle[str] | None:
    return q.task(order_task).find_job(f"order:{number}")


def decide(number: int, is_approved: bool) -> bool:
    """Returns False if the order is unknown, has ended, or was decided before."""
    order = find(number)
    try:
        return order is not None and order.signal("approval", is_approved)
    except quorate.JobGoneError:
        return False


@q.task(order_task).worker(concurrency=16)
def orders(job: quorate.TaskJob[Order]) -> str:
    payment = job.step("charge", lambda: charge(job))
    try:
        items = job.spawn_many("item", price_task, job.data["items"])
        job.join(items)
        total = sum(item.result() for item in items)
        if job.wait_for("approval", timeout=APPROVAL_SECONDS):
            job.step("ship", lambda: book(job, "shipped_cents", total))
            job.spawn("mail", mail_task, f"Order {job.data['number']} is on its way.")
            return "shipped"
    except (quorate.StepFailedError, quorate.WaitTimeoutError):
        pass
    job.step("refund", lambda: refund(job, payment))
    job.spawn("refund mail", mail_task, f"We have refunded {payment}.")
    return "refunded"


@q.task(price_task).worker(concurrency=16)
def prices(job: quorate.TaskJob[str]) -> int:
    if job.data not in CENTS:
        raise quorate.Reject(f"we do not sell {job.data}")
    return CENTS[job.data]


def book(job: quorate.TaskJob[Order], total: str, amount: int = 1) -> None:
    """Adds to one of the shop's totals, exactly once."""
    job.transaction.increment_field("{shop}totals", total, amount)


def charge(job: quorate.TaskJob[Order]) -> str:
    book(job, "charges")
    # A step can call the bank twice. The key is the same then.
    return bank.charge(job.data["number"], job.idempotency_key("charge"))


def refund(job: quorate.TaskJob[Order], payment: str) -> None:
    book(job, "refunds")
    bank.refund(payment, job.idempotency_key("refund"))


if __name__ == "__main__":
    with prices.running():
        orders.run()
