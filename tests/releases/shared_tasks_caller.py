"""Prints the state and the cents in the result of each order of shared_tasks.py.

Usage: shared_tasks_caller.py ID...
"""

import sys
from typing import Any

import quorate

orders = quorate.Task("{shared}orders", Any, Any, keep=3600)

with quorate.connect() as q:
    for handle in map(q.task(orders).job, map(int, sys.argv[1:])):
        print(handle.state(), handle.result(0)["cents"])
