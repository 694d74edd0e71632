"""Runs 1,000 orders of examples/shop, while workers and nodes die and the code changes."""

import itertools
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from driver import RUST_TASKS
from nodes import Cluster, at_once, clean_environment, fields, poll
from stage import Stage

_ROOT = Path(__file__).resolve().parents[3]
_ORDERS = 1000
_PYTHON = [sys.executable, "-Bu", "-c"]
# The old version is the shop of the previous release, with the library of that release.
_UNPACK_OLD = (
    'source .ci/releases && unpack_release "$newest_release" "$0" client/python/quorate examples/shop'
)
_OLD, _NEW = "old", "new"
_WORKER = """
import quorate
from shop import app, tasks
app.run(quorate.Client(), concurrency=16, only=[tasks.orders, tasks.prices])
"""
_APPROVAL = "        if job.wait_for("
# Of five orders, one has an unknown item, and one is declined.
_SHOP = """
import sys, quorate
from shop import orders
q = quorate.Client()
for line in sys.stdin:
    verb, first, last = line.split()
    for number in range(int(first), int(last)):
        if verb == "place":
            orders.place(q, orders.Order(number, ["tea", "cup" if number % 5 else "unicorn"]))
        elif number % 5:
            assert orders.decide(q, number, number % 5 > 1), number
    print(flush=True)
"""


def _edit(file: Path, old: str, new: str) -> None:
    assert old in file.read_text(), f"{file} lacks {old}"
    file.write_text(file.read_text().replace(old, new))


def _copy_both_versions(directory: Path) -> None:
    subprocess.run(["bash", "-c", _UNPACK_OLD, directory / _OLD], cwd=_ROOT, check=True)
    for part in "client/python/quorate", "examples/shop/shop":
        shutil.copytree(_ROOT / part, directory / _NEW / part)
    old, new = (directory / version / "examples" / "shop" / "shop" / "orders.py" for version in (_OLD, _NEW))
    # In the totals, a lost step could hide a doubled one.
    for file in old, new:
        _edit(file, '"{shop}totals"', '"{shop}order:" + str(job.data.number)')
    _edit(new, _APPROVAL, f'        job.step("screen", lambda: book(job, "screens"))\n{_APPROVAL}')


class Shop:
    def __init__(self, cluster: Cluster, cleanup: ExitStack, rust_driver: str | None) -> None:
        """With the driver of Rust, half of the workers are those of drivers/rust_orders.rs."""
        self._cluster, self._cleanup = cluster, cleanup
        self._directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        _copy_both_versions(self._directory)
        self._bank = cleanup.enter_context((self._directory / "bank").open("ab"))
        self._web = self._start(_NEW, *_PYTHON, _SHOP)
        # In this order, each language gets both signals, and an old Python runs beside a new one.
        self._rust_drivers = itertools.cycle([rust_driver, None, None, rust_driver])
        self.workers = [self._start_worker(_OLD), self._start_worker(_OLD)]

    def _start_worker(self, version: str) -> subprocess.Popen[bytes]:
        if driver := next(self._rust_drivers):
            return self._start(version, driver, "orders", version)
        return self._start(version, *_PYTHON, _WORKER)

    def _start(self, version: str, *command: str) -> subprocess.Popen[bytes]:
        tree = self._directory / version
        settings = {
            "QUORATE_URL": "quorate://" + ",".join(node.address for node in self._cluster.nodes),
            "PYTHONPATH": f"{tree}/client/python:{tree}/examples/shop",
        }
        with (self._cluster.directory / "shop.log").open("ab") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE if _SHOP in command else self._bank,
                stderr=log,
                env=clean_environment() | settings,
            )
        self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)
        return process

    def check_payments(self) -> None:
        """The bank pays once for each key. Only the workers of Python call it."""
        calls = re.findall(
            r"((?:charging|refunding) .*?) with the key (.{36})", Path(self._bank.name).read_text()
        )
        assert calls, "the bank was never called"
        assert len(set(calls)) == len(dict(calls)), "a payment has had two keys"

    def begin(self, verb: str, first: int, last: int) -> None:
        assert self._web.stdin
        self._web.stdin.write(f"{verb} {first} {last}\n".encode())
        self._web.stdin.flush()

    def finish(self) -> None:
        assert self._web.stdout
        assert self._web.stdout.readline(), "the shop has ended"

    def replace_worker(self, version: str, how: signal.Signals) -> None:
        old, *self.workers = [*self.workers, self._start_worker(version)]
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
        shop.check_payments()

    def check(first: int) -> None:
        for number in range(first, first + 100):
            booked = fields(stage.cluster.call("HGETALL", f"{{shop}}order:{number}"))
            assert booked == _expected(number), f"order {number} has {booked}"

    at_once(check, range(0, _ORDERS, 100))
    count = f"{_ORDERS} orders, each step once"
    return [count if client in ("python", RUST_TASKS) else "-" for client in stage.clients]
