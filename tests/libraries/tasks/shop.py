"""The shop of README.md."""

import json
import os
import sys
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any

import quorate


@dataclass
class Order:
    number: int
    note: str
    due: datetime


@dataclass
class Approval:
    by: str


@dataclass
class Receipt:
    order: Order
    by: str


ORDER = Order(2**62 + 1, "<grüß 😀>", datetime(2027, 5, 1, 8, 30, tzinfo=UTC))
KEEP = timedelta(days=1)

q = quorate.Client()
orders = q.task(quorate.Task("{shop}orders", Order, Receipt, message=Approval, keep=KEEP))
payments = quorate.Task("{shop}payments", Order, Order, keep=KEEP)
fees = quorate.Task("{shop}fees", int, None, keep=KEEP)


def pay(job: quorate.TaskJob[Any, Any], what: str) -> None:
    def call() -> None:
        bank = HTTPConnection(os.environ["BANK_URL"].removeprefix("http://"))
        bank.request("POST", f"/{what}/{job.idempotency_key(what)}")
        if bank.getresponse().status != HTTPStatus.OK:
            raise quorate.Reject("the bank has failed")

    job.step(what, call)


@orders.worker()
def fulfil(job: quorate.TaskJob[Order, Approval]) -> Receipt:
    pay(job, "deposit")
    approval = job.receive("approval")
    return Receipt(job.spawn("payment", payments, job.data).result(), approval.by)


@q.task(payments).worker()
def charge(job: quorate.TaskJob[Order]) -> Order:
    job.spawn("fee", fees, 1)
    pay(job, "charge")
    return job.data


@q.task(fees).worker()
def pay_fee(job: quorate.TaskJob[int]) -> None:
    pay(job, "fee")


@q.task(quorate.Task("{shop}reports", str, None, keep=KEEP)).worker()
def report(job: quorate.TaskJob[str]) -> None:
    job.transaction.increment("{shop}reported:" + job.data)


def run_reports() -> None:
    report.schedule("often", "often", every=0.2)
    report.schedule("rare", "rare", cron="30 3 29 FEB *", timezone="Asia/Kathmandu")
    report.run()


def check(name: str) -> object:
    receipt = orders.find_job(name).result()
    return receipt == Receipt(ORDER, "Zoë") or repr(receipt)


COMMANDS = {
    "orders": fulfil.run,
    "payments": charge.run,
    "fees": pay_fee.run,
    "reports": run_reports,
    "submit": lambda name: orders.submit(ORDER, name=name).duplicate,
    "approve": lambda name: orders.find_job(name).send(Approval("Zoë"), id="request"),
    "retry": lambda name: orders.find_job(name).retry(),
    "check": check,
}
json.dump(COMMANDS[sys.argv[1]](*sys.argv[2:]), sys.stdout)
