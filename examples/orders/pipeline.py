"""An order pipeline with durable steps. Start a worker with `python pipeline.py`."""

import bank
import quorate

# One tag puts the topics and the keys into one shard, so a step commits with its writes.
ORDERS, PRICES, MAILS = "{shop}orders", "{shop}prices", "{shop}mails"
APPROVAL_SECONDS = 24 * 3600
# The longest time after which a sender repeats an order. A later repetition would be charged again.
RETRY_SECONDS = 7 * 24 * 3600
CENTS = {"tea": 450, "cup": 1200, "pot": 3900}

q = quorate.Client(strict=True, exact_values=True)


def place(number: int, items: list[str]) -> quorate.JobHandle:
    """The `id` drops a repeated request, and the `key` lets `decide` find the job."""
    # By default, a topic forgets an `id` after 2 minutes. No order may come before this setting.
    q.configure_topic(ORDERS, dedup=RETRY_SECONDS)
    return q.submit(ORDERS, {"number": number, "items": items}, json=True, id=number, key=number)


def decide(number: int, is_approved: bool) -> bool:
    """Returns False if the order is unknown, or was decided before."""
    return any(
        q.job(ORDERS, job.first_id).signal("approval", is_approved) for job in q.jobs(ORDERS, key=number)
    )


@q.worker(ORDERS, json=True, concurrency=16)
def orders(job: quorate.Job) -> object:
    payment = job.step("charge", lambda: charge(job))
    try:
        items = [
            job.spawn(f"item {at}", PRICES, item, json=True) for at, item in enumerate(job.data["items"])
        ]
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


def book(job: quorate.Job, event: str, amount: int = 1) -> None:
    job.transaction.increment_field(f"{{shop}}order:{job.data['number']}", event, amount)


def idempotency_key(job: quorate.Job, step: str) -> str:
    """A step can call the bank twice. The key has the topic, because ids repeat among topics."""
    return f"{job.topic.decode()}/{job.first_id}/{step}"


def charge(job: quorate.Job) -> str:
    book(job, "charges")
    return bank.charge(job.data["number"], idempotency_key(job, "charge"))


def ship(job: quorate.Job, total: int) -> str:
    book(job, "shipped_cents", total)
    job.transaction.publish(MAILS, f"Order {job.data['number']} is on its way.")
    return "shipped"


def refund(job: quorate.Job, payment: str) -> str:
    book(job, "refunds")
    bank.refund(payment, idempotency_key(job, "refund"))
    job.transaction.publish(MAILS, f"We have refunded {payment}.")
    return "refunded"


if __name__ == "__main__":
    with prices.running():
        orders.run()
