"""Values of tasks come back as their declared types, or are refused."""

import asyncio
import functools
import importlib.util
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from types import SimpleNamespace
from typing import Any, Literal
from zoneinfo import ZoneInfo

import quorate

from .support import skip
from .test_tasks import TaskTest


@dataclass
class Item:
    price: Decimal
    count: int = 1


@dataclass
class Gift(Item):
    note: str = ""


@dataclass(eq=False)
class Order:
    items: list[Item]
    extra: Any = None


class TaskTypeTest(TaskTest):
    def setUp(self) -> None:
        if not importlib.util.find_spec("pydantic"):
            skip("the types of tasks, because Pydantic is not installed")
        super().setUp()

    def test_each_value_has_its_type_in_the_first_run_and_in_replays(self) -> None:
        item, day, seen = Item(Decimal("12.50")), date(2027, 2, 3), []
        orders = self.declare("orders", Order, tuple[Decimal, Item], message=Item | Literal["cancel"])
        prices = self.declare("prices", Item, Decimal)

        async def first(order: "Unknown") -> "Item":  # noqa: F821
            return order.items[0]

        async def main():
            async with quorate.AsyncClient(self.url) as q:

                @q.task(prices).worker()
                async def price(job: quorate.AsyncTaskJob[Item]):
                    return job.data.price

                @q.task(orders).worker()
                async def order(job: quorate.AsyncTaskJob[Order, Item]):
                    annotated = await job.step("first", functools.partial(first, job.data))
                    seen.append(
                        (job.name, job.tenant, annotated, await job.step("day", lambda: day, returns=date))
                    )
                    child = await job.spawn("price", prices, annotated)
                    return await child.result(), await job.receive("more")

                self.assertEqual(await price(SimpleNamespace(data=item)), item.price)
                handle = await q.task(orders).submit(Order([item]), name="größe", tenant="acme")
                await handle.send(item)
                for worker in order, price, order:
                    await worker.run_until_empty()
                return await (await q.task(orders).find_job("größe")).result(0)

        self.assertEqual(asyncio.run(main()), (item.price, item))
        self.assertEqual(seen, [("größe", "acme", item, day)] * 2)

    def test_a_wrong_body_raises_at_the_sender_with_its_path(self) -> None:
        jobs, one = self.q.task(self.declare(body=Order)), Decimal(1)
        for text, body in {
            "items.0.price: Input should be": Order([Item("much")]),
            "items.1.count: a str would": Order([Item(one), Item(one, "3")]),
            "items.0: a Gift would": Order([Gift(one)]),
            "extra.sizes: a tuple would": Order([], {"sizes": (1, 2)}),
            "extra: a float would": Order([], float("nan")),
            "a dict would": {"items": []},
            "no valid Order": object(),
        }.items():
            self.assertRaisesRegex(TypeError, text, jobs.submit, body)
        self.assertEqual(self.stored_messages(self.name), 0)

    def test_an_alias_only_for_output_is_not_stored(self) -> None:
        import pydantic

        class Reply(pydantic.BaseModel):
            order_id: int = pydantic.Field(serialization_alias="orderId")

        jobs = self.q.task(self.declare(body=Reply, result=Reply))
        handle = jobs.submit(Reply(order_id=7))
        jobs.worker()(lambda job: job.data).run_until_empty()
        self.assertEqual(handle.result(0), Reply(order_id=7))

    def test_models_with_aliases_and_repeated_hours_pass_but_masked_secrets_do_not(self) -> None:
        import pydantic

        class Visit(pydantic.BaseModel):
            begins_at: datetime = pydantic.Field(alias="beginsAt")
            code: pydantic.SecretStr | None = None

        jobs = self.q.task(self.declare(body=Visit))
        twice = datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
        body = jobs.submit(Visit(beginsAt=twice)).info().body
        self.assertEqual(body, b'{"beginsAt":"2027-10-31T02:30:00+01:00","code":null}')
        self.assertRaisesRegex(
            TypeError, "code: this SecretStr", jobs.submit, Visit(beginsAt=twice, code="1")
        )
