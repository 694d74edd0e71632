"""Runs 1,000 orders of examples/orders, while workers and nodes die and the code changes."""

import itertools
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from driver import RUST_TASKS
from nodes import Cluster, at_once, clean_environment, fields, poll
from stage import Stage

_ROOT = Path(__file__).resolve().parents[3]
_ORDERS = 1000
_PYTHON = [sys.executable, "-B", "-c"]
_EXAMPLE = (_ROOT / "examples" / "orders" / "pipeline.py").read_text()
# In the totals, a lost step could hide a doubled one.
_OLD = _EXAMPLE.replace('"{shop}totals"', '"{shop}order:" + str(job.data["number"])')
_APPROVAL = "        if job.wait_for("
_NEW = _OLD.replace(_APPROVAL, f'        job.step("screen", lambda: book(job, "screens"))\n{_APPROVAL}')
# Of five orders, one has an unknown item, and one is declined.
_SHOP = """
import sys, pipeline
for line in sys.stdin:
    verb, first, last = line.split()
    for number in range(int(first), int(last)):
        if verb == "place":
            pipeline.place(number, ["tea", "cup" if number % 5 else "unicorn"])
        elif number % 5:
            assert pipeline.decide(number, number % 5 > 1), number
    print(flush=True)
"""


class Shop:
    def __init__(self, cluster: Cluster, cleanup: ExitStack, rust_driver: str | None) -> None:
        """With the driver of Rust, half of the workers are those of drivers/rust_orders.rs."""
        self._cluster, self._cleanup = cluster, cleanup
        self._web = self._start(*_PYTHON, _SHOP)
        # In this order, each language gets both signals.
        self._rust_drivers = itertools.cycle([None, rust_driver, rust_driver, None])
        self.workers = [self._start_worker(_OLD), self._start_worker(_OLD)]

    def _start_worker(self, source: str) -> "subprocess.Popen[bytes]":
        if driver := next(self._rust_drivers):
            return self._start(driver, "orders", "old" if source == _OLD else "new")
        return self._start(*_PYTHON, source)

    def _start(self, *command: str) -> "subprocess.Popen[bytes]":
        settings = {
            "QUORATE_URL": "quorate://" + ",".join(node.address for node in self._cluster.nodes),
            "PYTHONPATH": f"{_ROOT / 'client' / 'python'}:{_ROOT / 'examples' / 'orders'}",
        }
        with (self._cluster.directory / "shop.log").open("ab") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=clean_environment() | settings,
            )
        self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)
        return process

    def begin(self, verb: str, first: int, last: int) -> None:
        assert self._web.stdin
        self._web.stdin.write(f"{verb} {first} {last}\n".encode())
        self._web.stdin.flush()

    def finish(self) -> None:
        assert self._web.stdout
        assert self._web.stdout.readline(), "the shop has ended"

    def replace_worker(self, source: str, how: signal.Signals) -> None:
        old, *self.workers = [*self.workers, self._start_worker(source)]
        old.send_signal(how)

    def until_booked(self, number: int) -> None:
        poll(f"order {number} is charged", lambda: self._cluster.call("EXISTS", f"{{shop}}order:{number}"))

    def until_mails(self, count: int) -> None:
        poll(f"{count} orders have ended", lambda: self.messages("{shop}mails") >= count)

    def messages(self, topic: str) -> int:
        return int(fields(self._cluster.call("QINFO", topic) or []).get("messages", 0))

    def restart_leader(self) -> None:
        leader = self._cluster.leader()
        leader.signal(signal.SIGKILL)
        leader.start()
        self._cluster.wait_until_ready()


def _expected(number: int) -> dict[str, str]:
    if number % 5 == 0:
        return {"charges": "1", "refunds": "1"}
    return {"charges": "1", "screens": "1"} | (
        {"refunds": "1"} if number % 5 == 1 else {"shipped_cents": "1650"}
    )


def orders(stage: Stage) -> list[str]:
    assert _NEW != _OLD != _EXAMPLE
    with ExitStack() as cleanup:
        shop = Shop(stage.cluster, cleanup, stage.clients.get(RUST_TASKS, [None])[0])
        shop.begin("place", 0, _ORDERS)
        for number in range(100, _ORDERS, 100):
            shop.until_booked(number)
            shop.replace_worker(
                _OLD if number < 500 else _NEW, signal.SIGKILL if number % 200 else signal.SIGTERM
            )
            if number % 400 == 0:
                shop.restart_leader()
        shop.finish()
        # The orders that the old version has begun now pass the further step.
        shop.begin("decide", 0, _ORDERS)
        for count in range(300, _ORDERS, 100):
            shop.until_mails(count)
            if count % 300 == 0:
                shop.restart_leader()
            else:
                shop.replace_worker(_NEW, signal.SIGKILL)
        shop.finish()
        poll("all orders have ended", lambda: shop.messages("{shop}orders") == 0)
        assert (shop.messages("{shop}mails"), shop.messages("{shop}orders.dlq")) == (_ORDERS, 0)

    def check(first: int) -> None:
        for number in range(first, first + 100):
            booked = fields(stage.cluster.call("HGETALL", f"{{shop}}order:{number}"))
            assert booked == _expected(number), f"order {number} has {booked}"

    at_once(check, range(0, _ORDERS, 100))
    count = f"{_ORDERS} orders, each step once"
    return [count if client in ("python", RUST_TASKS) else "-" for client in stage.clients]
