"""Stands for a payment service.

Such a service does nothing if it has seen the idempotency key before, and repeats its first answer.
"""


def charge(order: int, idempotency_key: str) -> str:
    """Returns the name of the payment."""
    print(f"charging order {order} with the key {idempotency_key}")
    return f"payment {order}"


def refund(payment: str, idempotency_key: str) -> None:
    print(f"refunding {payment} with the key {idempotency_key}")
