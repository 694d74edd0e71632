"""A subscription: charges each month, takes changes of price, and refunds a cancelled month."""

import itertools
import time
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from functools import partial
from typing import Literal

import quorate
import services

MONTH_SECONDS = 30 * 24 * 3600


@dataclass
class Subscription:
    customer: str
    price: Decimal
    months: int


Change = Decimal | Literal["cancel"]

app = quorate.App()
subscriptions = quorate.Task("subscriptions", Subscription, str, message=Change, keep=timedelta(days=30))


@app.handler(subscriptions)
def bill(job: quorate.TaskJob[Subscription, Change]) -> str:
    price, start = job.data.price, job.step("start", time.time)
    for month in range(1, job.data.months + 1):
        key = job.idempotency_key(f"charge {month}")
        payment = job.step(f"charge {month}", partial(services.charge, job.data.customer, price, key))
        for n in itertools.count():
            # The month ends at a fixed time, so a change of price does not make it longer.
            change = job.receive(f"change {month}.{n}", timeout=start + month * MONTH_SECONDS - time.time())
            if change is None:
                break
            if not isinstance(change, Decimal):
                job.step("refund", partial(services.refund, payment, job.idempotency_key("refund")))
                return "cancelled"
            price = change
    return "ended"


if __name__ == "__main__":
    app.run(quorate.Client())
