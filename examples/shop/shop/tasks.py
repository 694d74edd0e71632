"""The declarations that the web server and the workers share."""

from dataclasses import dataclass
from datetime import timedelta

import quorate

# The longest time after which a sender repeats an order. A later repetition would be charged again.
MONTH = timedelta(days=30)
DAY = timedelta(days=1)


@dataclass
class Order:
    number: int
    items: list[str]


@dataclass
class Customer:
    id: int
    email: str


@dataclass
class Newsletter:
    text: str


@dataclass
class Letter:
    email: str
    text: str


app = quorate.App(time_limit=60)

# One tag puts the topics and the keys into one shard, so a job commits with its writes.
orders = quorate.Task("{shop}orders", Order, str, keep=MONTH)
prices = quorate.Task("{shop}prices", str, int, keep=DAY)
mails = quorate.Task("{shop}mails", str, None, keep=MONTH)
newsletters = quorate.Task("{shop}newsletters", Newsletter, int, keep=DAY)
letters = quorate.Task("{shop}letters", Letter, None, keep=DAY)
customer_changes = quorate.Task("{shop}customer-changes", Customer, None, keep=DAY)
reindexing = quorate.Task("{shop}reindexing", int, None, keep=DAY)
stock_checks = quorate.Task("{shop}stock-checks", None, None, keep=DAY)
purchases = quorate.Task("{shop}purchases", str, None, keep=DAY)
reports = quorate.Task("{shop}reports", None, int, keep=MONTH)
