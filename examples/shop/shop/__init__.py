"""A shop with ten tasks. Each of these modules adds its handlers to the app."""

from . import customers, mails, orders, reports, stock
from .tasks import app

__all__ = ["app", "customers", "mails", "orders", "reports", "stock"]
