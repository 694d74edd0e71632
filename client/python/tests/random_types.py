"""Seeded types for Pydantic, each with a function that makes its values."""

import dataclasses
import enum
import itertools
from collections import OrderedDict
from collections.abc import Callable
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID, uuid4

import pydantic
from pydantic import AfterValidator, BeforeValidator, Field, PlainSerializer


class Kind(NamedTuple):
    annotation: Any
    make: Callable[[], Any]


class Html(str):
    pass


class Color(enum.Enum):
    RED = "red"


def _extend_in_place(items: list[int]) -> list[int]:
    items.append(0)
    return items


class RandomTypes:
    """Only with `is_risky`, a value may be one that JSON changes."""

    def __init__(self, seed: int, *, is_risky: bool) -> None:
        self.today = 0
        """The clock of the default of each field `day`."""
        self._random = Random(seed)
        self._is_risky = is_risky
        self._numbers = itertools.count()

    def any(self, depth: int = 3) -> Kind:
        if depth == 0 or self._chance(0.15):
            return self._leaf()
        shapes = [self._model, self._model, self._container, self._container, self._tagged_union]
        return self._pick(*shapes, *[self._union] * self._is_risky)(depth - 1)

    def _pick(self, *choices: Any) -> Any:
        return self._random.choice(choices)

    def _chance(self, share: float) -> bool:
        return self._random.random() < share

    def _leaf(self) -> Kind:
        noon = datetime(2027, 1, 2, 12, 0, 0, 7)
        from_hex = BeforeValidator(lambda given: int(given, 16) if isinstance(given, str) else given)
        leaves = [
            (int, 0, -7, 2**70),
            (float, 0.1, 1e20, 5e-324),
            (bool, True, False),
            (str, "", 'ä"\\😀\0', "7", Html("<b>")),
            (dict, {"a": [1, None]}, OrderedDict(a=Html("b"))),
            (Any, None, [1.5, {"a": "b"}], Html("<b>")),
            (Decimal, Decimal("12.50"), Decimal("1e-30")),
            (datetime, noon, noon.replace(tzinfo=timezone(timedelta(hours=-3)))),
            (timedelta, timedelta(days=-400, microseconds=1)),
            (Color, Color.RED),
            (frozenset[int], frozenset({1, 2})),
            (int | str, 1, "1"),
            (Annotated[str, AfterValidator(str.lower)], "low"),
            (Annotated[int, from_hex, PlainSerializer(hex, return_type=str)], 255),
        ]
        if self._is_risky and self._chance(0.4):
            leaves = [
                (Any, (1, 2), noon, {1: 2}, Color.RED, b"a", float("nan")),
                (float | None, float("inf")),
                (bytes, b"text", b"\xff"),
                (str | date, noon.date()),
                (list[int] | tuple[int, ...], (1,)),
                (pydantic.SecretStr, pydantic.SecretStr("key")),
                (Annotated[int, AfterValidator(lambda number: number * 2)], 0, 1),
                (Annotated[list[int], AfterValidator(_extend_in_place)], [1]),
            ]
        annotation, *values = self._pick(*leaves)
        return Kind(annotation, lambda: self._pick(*values))

    def _container(self, depth: int) -> Kind:
        inner, make = self.any(depth)
        box = dataclasses.make_dataclass(f"Box{next(self._numbers)}", [("item", inner)], frozen=True)
        return self._pick(
            Kind(list[inner], lambda: [make() for _ in range(self._pick(0, 1, 2))]),
            Kind(tuple[inner, int], lambda: (make(), 1)),
            Kind(dict[int, inner], lambda: {7: make()}),
            Kind(inner | None, lambda: make() if self._chance(0.7) else None),
            Kind(box, lambda: box(make())),
        )

    def _union(self, depth: int) -> Kind:
        first, second = self._model(depth), self._model(depth)
        return Kind(first.annotation | second.annotation, lambda: self._pick(first, second).make())

    def _tagged_union(self, depth: int) -> Kind:
        cat = self._model(depth, tag=(Literal["cat"], "cat"))
        dog = self._model(depth, tag=(Literal["dog", "puppy"], "dog"))
        union = Annotated[cat.annotation | dog.annotation, Field(discriminator="tag")]
        return Kind(union, lambda: self._pick(cat, dog).make())

    def _model(self, depth: int, **fields: Any) -> Kind:
        inner, make_inner = self.any(depth)
        aliases = [{}, {"alias": "Item"}]
        if self._is_risky:
            aliases += {"serialization_alias": "note"}, {"validation_alias": "Item"}
        alias, is_optional = self._pick(*aliases), self._chance(0.4)
        fields["item"] = (inner | None, Field(None, **alias)) if is_optional else (inner, Field(**alias))
        defaults = {
            "note": (str | None, None),
            "state": (Literal["new", "paid"], "new"),
            "id": (UUID, Field(default_factory=uuid4)),
            "day": (int, Field(default_factory=lambda: self.today)),
            "labels": (list[str], self._pick([], Field(default_factory=self._pick(list, lambda: ["a"])))),
        }
        fields |= {name: field for name, field in defaults.items() if self._chance(0.4)}
        config = pydantic.ConfigDict(extra=self._pick("ignore", "allow"))
        model = pydantic.create_model(f"Model{next(self._numbers)}", __config__=config, **fields)

        def make() -> Any:
            given = self._pick({}, {"note": None}, {"note": "hi", "state": "new"})
            if not is_optional or self._chance(0.6):
                given["Item" if "Item" in alias.values() else "item"] = make_inner()
            if self._is_risky and self._chance(0.1):
                return pydantic.create_model("Subclass", __base__=model, more=(int, 1))(**given)
            value = model(**given)
            if "labels" in fields and self._chance(0.3):
                value.labels.append("appended")
            return value

        return Kind(model, make)
