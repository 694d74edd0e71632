"""Stands for other systems. Each does nothing if it has seen the idempotency key before."""

from datetime import date
from decimal import Decimal


def book(part: str, day: date, key: str) -> str:
    print(f"booking a {part} for {day} with the key {key}")
    return f"{part} on {day}"


def cancel(key: str) -> None:
    """Cancels the booking with this key, and refuses it if it arrives later."""
    print(f"cancelling the booking with the key {key}")


def charge(customer: str, amount: Decimal, key: str) -> str:
    print(f"charging {customer} {amount} with the key {key}")
    return f"payment {key}"


def refund(payment: str, key: str) -> None:
    print(f"refunding {payment} with the key {key}")


def write(subject: str, feedback: str) -> str:
    return f"A text about {subject}. {feedback}".strip()


def ask_for_review(draft: str, round: int, key: str) -> None:
    print(f"asking for review {round} of {draft!r} with the key {key}")


def publish(draft: str, key: str) -> None:
    print(f"publishing {draft!r} with the key {key}")


def notify(account: str, cents: int, key: str) -> None:
    print(f"telling {account} the balance of {cents} cents with the key {key}")


def load(file: str, key: str) -> int:
    print(f"loading {file} with the key {key}")
    return 3


def set_status(file: str, status: str) -> None:
    """Needs no key, because a repetition changes nothing."""
    print(f"the import of {file} is {status}")
