"""An endless workflow: an account takes deposits for ever, and continues as a new job."""

import itertools
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial

import quorate
import services

DEPOSITS_PER_JOB = 100
RECENT_IDS = 1000


@dataclass
class Deposit:
    account: str
    id: str
    cents: int


@dataclass
class Account:
    name: str
    generation: int = 0
    cents: int = 0
    recent_ids: list[str] = field(default_factory=list)
    backlog: list[Deposit] = field(default_factory=list)


q = quorate.Client()
app = quorate.App()
accounts = quorate.Task("{bank}accounts", Account, int, message=Deposit, keep=timedelta(days=7))
deposits = quorate.Task("{bank}deposits", Deposit, None, keep=timedelta(days=7))


@app.handler(accounts)
def keep_account(job: quorate.TaskJob[Account, Deposit]) -> int:
    account = job.data
    for n in range(max(DEPOSITS_PER_JOB, len(account.backlog))):
        deposit = account.backlog.pop(0) if account.backlog else job.receive(f"deposit {n}")
        if deposit and deposit.id not in account.recent_ids:
            account.recent_ids.append(deposit.id)
            account.cents += deposit.cents
            key = f"{account.name}:{deposit.id}"
            job.step(f"notify {n}", partial(services.notify, account.name, account.cents, key))

    for n in itertools.count():
        deposit = job.receive(f"rest {n}", or_close=True)
        if deposit is None:
            break
        if deposit.id not in account.recent_ids:
            account.backlog.append(deposit)

    account.generation += 1
    account.recent_ids = account.recent_ids[-RECENT_IDS:]
    job.transaction.submit(accounts, account, name=f"{account.name}:{account.generation}")
    job.transaction.set(f"{{bank}}generation:{account.name}", account.generation)
    return account.cents


def send(deposit: Deposit, timeout: float = 60) -> None:
    while True:
        generation = int(q.get(f"{{bank}}generation:{deposit.account}") or 0)
        name = f"{deposit.account}:{generation}"
        if generation == 0:
            q.task(accounts).submit(Account(deposit.account), name=name)
        handle = q.task(accounts).find_job(name)
        if handle is None:
            raise LookupError(f"the job {name} was removed")
        try:
            handle.send(deposit, id=deposit.id)
            return
        except quorate.JobGoneError:
            handle.result(timeout)  # The result commits together with the successor.


@app.handler(deposits)
def forward(job: quorate.TaskJob[Deposit]) -> None:
    try:
        send(job.data, timeout=1)
    except TimeoutError:
        raise quorate.Postpone(1) from None  # The account's job may need this slot.


if __name__ == "__main__":
    app.run(q, concurrency=4)
