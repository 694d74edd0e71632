"""Tests that the endless workflow counts each deposit once. Run `pytest`."""

import os
import queue
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import account
import quorate
import services
from account import Deposit, app, q, send
from quorate.testing import Node

DYING_WORKER = """
import os, account, quorate
account.DEPOSITS_PER_JOB = 2
quorate.Transaction.set = lambda *_: os._exit(9)
account.app.run(account.q)
"""


@pytest.fixture(scope="module")
def node():
    with Node() as node:
        node.attach(q)
        yield node


@pytest.fixture
def balances(node, monkeypatch):
    """Returns a function that waits for so many further notifications."""
    told = queue.Queue()
    monkeypatch.setattr(account, "DEPOSITS_PER_JOB", 2)
    monkeypatch.setattr(services, "notify", lambda name, cents, key: told.put(cents))
    return lambda count: [told.get(timeout=60) for _ in range(count)]


def test_no_deposit_is_lost_while_jobs_follow_each_other(balances):
    with app.running(q), ThreadPoolExecutor(4) as senders:
        list(senders.map(send, [Deposit("busy", str(n // 2), 1) for n in range(400)]))
        send(Deposit("busy", "last", 1000))
        assert balances(201) == [*range(1, 201), 1200]


def test_the_successor_knows_a_deposit_whose_reply_was_lost(balances):
    for ids in ("abc", "acd"):
        for id in ids:
            send(Deposit("repeated", id, 10 ** "abcd".index(id)))
        app.run_until_empty(q)
    assert balances(4) == [1, 11, 111, 1111]


def test_a_worker_dies_between_the_close_and_the_commit(node, balances):
    for id in "abc":
        send(Deposit("crashed", id, 1))
    environment = os.environ | {"QUORATE_URL": node.url, "PYTHONPATH": os.pathsep.join(sys.path)}
    program = [sys.executable, "-c", DYING_WORKER]
    assert subprocess.call(program, cwd=Path(__file__).parent, env=environment, timeout=60) == 9
    closed = q.task(account.accounts).find_job("crashed:0")
    assert not closed.send(Deposit("crashed", "c", 1), id="c")
    with pytest.raises(quorate.JobGoneError):
        closed.send(Deposit("crashed", "d", 10), id="d")

    q.commit(quorate.Transaction().submit(account.deposits, Deposit("crashed", "d", 10)))
    # The deposit must give up the only slot, which the account's job needs.
    app.run_until_empty(q, only=[account.deposits])
    assert [info.failures for info in q.jobs(account.deposits.topic)] == [0]
    with app.running(q):
        assert balances(2) == [3, 13]
