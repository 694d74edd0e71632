"""Values of tasks come back as their declared types, or are refused."""

import asyncio
import functools
import importlib.util
import itertools
import json
from collections.abc import Iterable, Iterator
from dataclasses import InitVar, dataclass
from datetime import date, datetime
from decimal import Decimal
from http import HTTPStatus
from types import SimpleNamespace
from typing import Annotated, Any, Literal
from zoneinfo import ZoneInfo

import quorate
from nodes import poll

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

        async def first(order: Unknown) -> Item:  # noqa: F821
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
        self.assertEqual(body, b'{"beginsAt":"2027-10-31T02:30:00+01:00","code"\t:null}')
        self.assertRaisesRegex(
            TypeError, "code: this SecretStr", jobs.submit, Visit(beginsAt=twice, code="1")
        )

    def run_step(self, function: Any, result: Any = Any, **options: Any) -> Any:
        jobs = self.q.task(self.declare(result=result))
        handle = jobs.submit(None)
        jobs.worker()(lambda job: job.step("charge", function, **options)).run_until_empty()
        return handle.result(0)

    def test_unset_fields_stay_unset_in_each_use_of_a_value(self) -> None:
        self.check_each_use()

    def test_exclude_unset_holds_for_each_use_of_a_value(self) -> None:
        self.check_each_use(exclude_unset=True)

    def check_each_use(self, **options: bool) -> None:
        import pydantic

        class Address(pydantic.BaseModel):
            city: str | None = None

        class Change(pydantic.BaseModel):
            name: str | None = pydantic.Field(None, serialization_alias="fullName")
            email: str | None = None
            address: Address = pydantic.Field(default_factory=Address)

        def change() -> Change:
            return Change(name=None)

        task, seen = self.declare("", Change, Change, message=Change, **options), {}

        @self.q.task(task).worker()
        def worker(job: Any) -> Change:
            seen[job.name or job.tenant or "schedule"] = job.data
            if job.name:
                seen["step"], seen["message"] = job.step("step", change), job.receive("message")
                seen["result"] = job.spawn("child", task, change(), tenant="child").result()
            return change()

        self.q.task(task).submit(change(), name="body").send(change())
        worker.schedule("tick", change(), every=1)
        with worker.running():
            poll("all six uses", lambda: len(seen) == 6)
        for use, value in seen.items():
            self.assertEqual(value.model_dump(exclude_unset=True), {"name": None}, use)

    def test_a_queued_payment_keeps_its_currency_after_the_default_has_changed(self) -> None:
        import pydantic

        old, new = (pydantic.create_model("Payment", currency=(str, it)) for it in ("EUR", "USD"))
        handle, seen = self.q.task(self.declare(body=old)).submit(old()), []
        self.q.task(self.declare(body=new)).worker()(lambda job: seen.append(job.data)).run_until_empty()
        self.assertEqual((handle.state(), seen[0].currency, seen[0].model_fields_set), ("done", "EUR", set()))

    def test_other_readers_get_all_fields_of_a_partial_update(self) -> None:
        import pydantic

        class Change(pydantic.BaseModel, extra="forbid"):
            note: str | None = None
            email: str | None = None

        change = Change(note='a"\t: \\":')
        body = self.q.task(self.declare(body=list[Change])).submit([change]).info().body
        self.assertEqual(pydantic.TypeAdapter(list[Change]).validate_json(body)[0].note, change.note)
        self.assertEqual(json.loads(body), [change.model_dump()])

    def test_a_subclass_that_comes_back_equal_is_stored(self) -> None:
        html = type("Html", (str,), {})("<b>")
        self.assertEqual(self.run_step(lambda: html, returns=str), "<b>")
        self.assertEqual(self.run_step(lambda: {html: [html]}), {"<b>": ["<b>"]})
        self.assertEqual(self.run_step(lambda: HTTPStatus.OK, returns=int), 200)
        unequal = type("Unequal", (str,), {"__eq__": lambda *_: False})()
        for kind, body in (str, unequal), (int, True), (Any, HTTPStatus.OK), (list, [html, (1,)]):
            self.assertRaises(TypeError, self.q.task(self.declare(body=kind)).submit, body)

    def test_bytes_warn_before_the_function_runs_and_the_named_type_works(self) -> None:
        from pydantic import Base64Bytes

        with self.assertLogs("quorate", "WARNING") as logs:
            # The warning comes once in a process, so no other test may use this type.
            kind = tuple[bytes, Literal["pdf"]]
            text, _ = self.run_step(lambda: (logs.output[0].encode(), "pdf"), kind, returns=kind)
        self.assertIn(b"pydantic.Base64Bytes", text)
        self.assertEqual(len(logs.output), 1)
        with self.assertNoLogs("quorate", "WARNING"):
            self.assertEqual(self.run_step(lambda: b"%\xff", Base64Bytes, returns=Base64Bytes), b"%\xff")

    def test_a_type_that_cannot_be_stored_fails_before_the_function_runs(self) -> None:
        import pydantic

        class Reply(pydantic.BaseModel, arbitrary_types_allowed=True):
            raw: SimpleNamespace

        charges = []
        for kind, text in (Reply, "raw: this class"), (Iterable[int], "a list"):
            for use in "returns", "result":
                with self.assertRaisesRegex(quorate.JobFailedError, text):
                    self.run_step(lambda: charges.append(1), **{use: kind})
        self.assertEqual(charges, [])

    def test_an_incomplete_type_warns_and_the_function_may_complete_it(self) -> None:
        import pydantic

        for use, is_nested in itertools.product(("returns", "result"), (False, True)):
            model = pydantic.create_model(f"Receipt_{use}_{is_nested}", amount=("Money", ...))
            kind = list[model] if is_nested else model

            def charge(model=model, is_nested=is_nested):
                self.assertIn("TYPE_CHECKING", logs.output[0])
                model.model_rebuild(_types_namespace={"Money": Decimal})
                return [model(amount=7)] if is_nested else model(amount=7)

            jobs = self.q.task(self.declare(result=kind if use == "result" else Any))
            handle = jobs.submit(None)

            @jobs.worker()
            def worker(job, use=use, kind=kind, charge=charge):
                return charge() if use == "result" else repr(job.step("charge", charge, returns=kind))

            with self.subTest(use=use, is_nested=is_nested), self.assertLogs("quorate", "WARNING") as logs:
                worker.run_until_empty()
                self.assertIn("amount=Decimal('7')", str([handle.result(0)]))
                self.assertEqual(len(logs.output), 1)

    def test_a_type_that_stays_incomplete_makes_a_dead_letter_after_its_warning(self) -> None:
        import pydantic

        kind = pydantic.create_model("Invoice", amount=("Money", ...))
        with (
            self.assertLogs("quorate", "WARNING") as logs,
            self.assertRaisesRegex(quorate.JobFailedError, "cannot be stored as Invoice.*TYPE_CHECKING"),
        ):
            self.run_step(kind.model_construct, returns=kind)
        self.assertIn("may make its job a dead letter", logs.output[0])

    def test_a_dataclass_that_is_an_iterator_is_stored(self) -> None:
        @dataclass(eq=False)
        class Counter(Iterator):
            value: int

            def __next__(self) -> int:
                return self.value

        self.assertEqual(self.run_step(lambda: Counter(7), Counter, returns=Counter).value, 7)

    def test_a_refused_generator_keeps_its_items(self) -> None:
        numbers = (number for number in (1, 2))
        self.assertRaisesRegex(TypeError, "a list", self.q.task(self.declare(body=list[int])).submit, numbers)
        self.assertEqual(list(numbers), [1, 2])

    def test_nested_unions_keep_their_order(self) -> None:
        for kind, value in (list[tuple[int] | set[int]], [(1,)]), (list[set[int] | tuple[int]], [{1}]):
            self.assertEqual(self.run_step(value.copy, kind, returns=kind), value)

    def test_an_iterable_that_becomes_a_list_is_stored(self) -> None:
        import pydantic

        kind = pydantic.create_model(
            "Lines", items=(Annotated[Iterable[int], pydantic.AfterValidator(list)], ...)
        )
        with self.assertNoLogs("quorate", "WARNING"):
            self.assertEqual(self.run_step(lambda: kind(items=[1]), kind, returns=kind).items, [1])

    def test_constant_defaults_stay_unset(self) -> None:
        import pydantic

        class Change(pydantic.BaseModel, validate_default=True):
            name: str | None = None
            price: Decimal = "1.0"
            page: pydantic.HttpUrl = "http://example.com"
            fee: Decimal = pydantic.Field(default_factory=lambda: Decimal("0"))
            status: HTTPStatus = pydantic.Field(default_factory=lambda: HTTPStatus.OK)
            day: date = pydantic.Field(default_factory=lambda: date.today())

        change = Change(name="A")
        body = self.q.task(self.declare(body=Change, exclude_unset=True)).submit(change).info().body
        self.assertEqual(body.decode(), f'{{"name":"A","day":"{change.day}"}}')

    def test_a_required_field_that_cannot_be_read_warns_before_the_function_runs(self) -> None:
        from pydantic import AliasChoices, AliasPath, Field, create_model

        @dataclass
        class Login:
            password: InitVar[str]

        def model(name, **options):
            return create_model(name, a=(str, Field(**options)))

        hidden, nested = model("Hidden", exclude=True), model("Nested", validation_alias=AliasPath("a", "b"))
        for kind in Login, hidden, nested, dict[tuple[int, int], int]:
            with self.assertLogs("quorate", "WARNING"):
                self.run_step(lambda: None, returns=kind | None)
        for kind in model("Renamed", alias="b"), model("Either", validation_alias=AliasChoices("b", "a")):
            with self.assertNoLogs("quorate", "WARNING"):
                self.run_step(lambda: None, returns=kind | None)
