"""Stands for other systems. Like the bank, each acts once for an idempotency key."""

from datetime import date


def send_mail(to: str, text: str, idempotency_key: str) -> None:
    print(f"mailing {text!r} to {to} with the key {idempotency_key}")


def index_customer(customer: int, email: str) -> None:
    print(f"indexing customer {customer} as {email}")


def items_low_in_stock() -> list[str]:
    return ["tea"]


def buy(item: str, idempotency_key: str) -> None:
    print(f"buying {item} with the key {idempotency_key}")


def revenue_cents(day: date) -> int:
    return 1000 * day.day
