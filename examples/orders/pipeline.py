"""An order pipeline with durable steps. Start a worker with `python pipeline.py`."""

import bank
import quorate

# One tag puts the topics and the keys into one shard, so a step commits with its writes.
ORDERS, PRICES, MAILS = "{shop}orders", "{shop}prices", "{shop}mails"
APPROVAL_SECONDS = 24 * 3600
# The longest time after which a sender repeats an order. A later repetition would be charged again.
RETRY_SECONDS = 7 * 24 * 3600
# The newest million failures and ends of orders, for 30 days. It keeps their bodies and steps.
HISTORY = (1_000_000, 30 * 24 * 3600)
CENTS = {"tea": 450, "cup": 1200, "pot": 3900}

q = quorate.Client(strict=True, exact_values=True)


def place(number: int, items: list[str]) -> quorate.JobHandle:
    """The `name` drops a repeated request while the order exists, and for `dedup` after that."""
    # No order may end before these settings. By default, a name lasts only 2 minutes longer.
    q.configure_topic(ORDERS, dedup=RETRY_SECONDS, history=HISTORY)
    order = {"number": number, "items": items}
    return q.submit(ORDERS, order, json=True, name=f"order:{number}", result_ttl=RETRY_SECONDS)


def find(number: int) -> quorate.JobHandle | None:
    return q.find_job(ORDERS, f"order:{number}")


def decide(number: int, is_approved: bool) -> bool:
    """Returns False if the order is unknown, has ended, or was decided before."""
    order = find(number)
    try:
        return order is not None and order.signal("approval", is_approved)
    except quorate.JobGoneError:
        return False


@q.worker(ORDERS, json=True, concurrency=16)
def orders(job: quorate.Job) -> object:
    payment = job.step("charge", lambda: charge(job))
    try:
        items = job.spawn_many("item", PRICES, job.data["items"], json=True)
        job.join(items)
        total = sum(item.result() for item in items)
        if job.wait_for("approval", timeout=APPROVAL_SECONDS):
            return job.step("ship", lambda: ship(job, total))
    except (quorate.StepFailedError, quorate.WaitTimeoutError):
        pass
    return job.step("refund", lambda: refund(job, payment))


@q.worker(PRICES, json=True, concurrency=16)
def prices(job: quorate.Job) -> int:
    if job.data not in CENTS:
        raise quorate.Reject(f"we do not sell {job.data}")
    return CENTS[job.data]


def book(job: quorate.Job, total: str, amount: int = 1) -> None:
    """Adds to one of the shop's totals, exactly once."""
    job.transaction.increment_field("{shop}totals", total, amount)


def mail(job: quorate.Job, label: str, text: str) -> None:
    """After a restore, the mail can be a new job. So its worker needs a key from the order."""
    job.transaction.publish(MAILS, text, headers={"idempotency-key": job.idempotency_key(f"mail {label}")})


def charge(job: quorate.Job) -> str:
    book(job, "charges")
    # A step can call the bank twice. The key is the same then.
    return bank.charge(job.data["number"], job.idempotency_key("charge"))


def ship(job: quorate.Job, total: int) -> str:
    book(job, "shipped_cents", total)
    mail(job, "shipped", f"Order {job.data['number']} is on its way.")
    return "shipped"


def refund(job: quorate.Job, payment: str) -> str:
    book(job, "refunds")
    bank.refund(payment, job.idempotency_key("refund"))
    mail(job, "refunded", f"We have refunded {payment}.")
    return "refunded"


if __name__ == "__main__":
    with prices.running():
        orders.run()
