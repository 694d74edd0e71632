"""mypy and pyright must refuse each line that ignores an error, or they report its comment."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Literal, assert_type

import quorate


@dataclass
class Order:
    total: Decimal


Change = Order | Literal["cancel"]
orders = quorate.Task("orders", Order, int, keep=60, message=Change)
mails = quorate.Task("mails", list[str], None, keep=60)


def blocking(q: quorate.Client, order: Order) -> None:
    handle = q.task(orders).submit(order, name="order:7")
    assert_type(handle.result(), int)
    handle.send("cancel")
    handle.send("stop")  # type: ignore[arg-type]
    q.task(orders).submit({"total": 1})  # type: ignore[arg-type]
    q.task(mails).submit([7])  # type: ignore[list-item]
    q.task(orders).submit(order, id="7")  # type: ignore[call-arg]
    quorate.Transaction().submit(orders, "text")  # type: ignore[misc]

    @q.task(orders).worker()
    def right(job: quorate.TaskJob[Order, Change]) -> int:
        assert_type(job.step("total", lambda: job.data.total, returns=Decimal), Decimal)
        assert_type(job.receive("change"), Change | None)
        job.spawn("mail", mails, order)  # type: ignore[misc]
        return job.spawn("next", orders, order).result()

    def wrong_result(job: quorate.TaskJob[Order]) -> str:
        return "done"

    def wrong_body(job: quorate.TaskJob[str]) -> int:
        return 1

    right.schedule("daily", "text", every=60)  # type: ignore[arg-type]
    q.task(orders).worker()(wrong_result)  # type: ignore[arg-type]
    q.task(orders).worker()(wrong_body)  # type: ignore[arg-type]

    app = quorate.App()

    @app.handler(orders)
    def in_app(job: quorate.TaskJob[Order]) -> int:
        return job.client.increment("orders")

    app.schedule(orders, "daily", "text", every=60)  # type: ignore[misc]
    app.handler(orders)(wrong_result)  # type: ignore[arg-type]
    app.handler(orders)(wrong_body)  # type: ignore[arg-type]
    quorate.AsyncApp().handler(orders)(in_app)  # type: ignore[arg-type]


async def with_asyncio(q: quorate.AsyncClient, order: Order) -> None:
    handle = await q.task(orders).submit(order)
    await q.task(orders).submit("text")  # type: ignore[arg-type]

    async def handler(job: quorate.AsyncTaskJob[Order]) -> int:
        assert_type(await job.step("earlier", handle.result), int)
        child = await job.spawn("next", orders, job.data)
        return await child.result()

    async def wrong_result(job: quorate.AsyncTaskJob[Order]) -> str:
        return "done"

    q.task(orders).worker()(handler)
    q.task(orders).worker()(wrong_result)  # type: ignore[arg-type]
