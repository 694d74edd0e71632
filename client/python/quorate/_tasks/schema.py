"""Reads from Pydantic's core schema what is known about a type before it has a value."""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from .compare import Path, at

Node = Mapping[str, Any]

_CHILDREN = "schema", "json_schema", "lax_schema", "items_schema", "keys_schema", "values_schema", "choices"
# Each value of these nodes has a value of each of their children.
_WITH_REQUIRED_CHILDREN = {
    *("definitions", "definition-ref", "function-after", "model", "model-fields", "model-field"),
    *("dataclass", "dataclass-args", "dataclass-field", "typed-dict", "typed-dict-field"),
}
_UNREADABLE = {
    "generator": "an Iterable would come back as an iterator; declare a list",
    "callable": "JSON cannot hold a function",
    "is-subclass": "JSON cannot hold a class",
    "is-instance": "this class cannot be read from JSON; give it a serializer and a validator",
}
_BYTES = "bytes are stored only if they are UTF-8; for other data, declare pydantic.Base64Bytes"
_BYTES_IN_FIELD = ", or set the model's ser_json_bytes and val_json_bytes to 'base64'"
_READ_FROM_TEXT = "date", "time", "datetime", "timedelta", "decimal", "uuid"
_TABLE = "a table of SQLModel is not validated, so this would come back as a str; use a model without table"
_SECRET = "a secret would be stored as asterisks; store a reference to it"


class Flaw(NamedTuple):
    """Why valid values of a type cannot be stored."""

    text: str
    affects_all_values: bool


class Facts(NamedTuple):
    flaw: Flaw | None
    has_unset_fields: bool
    """Whether it has a model with a default."""
    has_one_way_aliases: bool
    discriminators: set[str]
    has_database_rows: bool
    """Whether it has a table of SQLModel, whose fields vanish when its session commits."""


class _Place(NamedTuple):
    path: Path = ()
    is_required: bool = True
    has_serializer: bool = False
    """Whether a function may give this part another form, or the part is left out."""
    has_validator: bool = False
    """Whether a function may convert the JSON before this part reads it."""
    is_in_table: bool = False
    encodes_bytes: bool = False
    has_converter: bool = False
    """Whether a function may replace this part after it is read."""
    reads_names: bool = False
    """Whether a field with an alias is also read by its name."""


def facts_of(schema: Node) -> Facts:
    flaws: list[Flaw] = []
    discriminators: set[str] = set()
    has_database_rows = has_unset_fields = has_one_way_aliases = False
    for node, place in _walk(schema):
        has_database_rows |= place.is_in_table
        has_one_way_aliases |= node.get("serialization_alias") != node.get("validation_alias")
        if flaw := _flaw_of(node, place):
            flaws.append(flaw)
        if node.get("type") == "model":
            fields = getattr(node["cls"], "model_fields", {}).values()
            has_unset_fields |= not all(field.is_required() for field in fields)
        match node.get("discriminator"):
            case str(name) | [[str(name)], *_]:  # The second form also lists an alias.
                discriminators.add(name)
    worst = max(flaws, key=lambda flaw: flaw.affects_all_values, default=None)
    return Facts(worst, has_unset_fields, has_one_way_aliases, discriminators, has_database_rows)


def _flaw_of(node: Node, place: _Place) -> Flaw | None:
    if place.is_in_table and node.get("type") in _READ_FROM_TEXT:
        return Flaw(at(place.path, _TABLE), False)
    if place.has_serializer:
        return None
    if serializer := node.get("serialization", {}).get("function"):
        is_of_pydantic = getattr(serializer, "__module__", None) == "pydantic.types"
        is_masked = is_of_pydantic and "secret" in getattr(serializer, "__qualname__", "").lower()
        return Flaw(at(place.path, _SECRET), False) if is_masked else None
    if node.get("type") == "bytes" and not place.encodes_bytes:
        return Flaw(at(place.path, _BYTES + _BYTES_IN_FIELD if place.path else _BYTES), False)
    if place.has_validator or (node.get("type") == "generator" and place.has_converter):
        return None
    if node.get("keys_schema", {}).get("type") == "tuple":
        return Flaw(at(place.path, "JSON cannot hold a tuple as a key"), False)
    if node.get("type") in ("model-field", "dataclass-field") and _is_missed_by_reader(node, place):
        return Flaw(
            at(place.path, "this required field is not stored under a name that the type reads"), False
        )
    text = _UNREADABLE.get(node.get("type", ""))
    return Flaw(at(place.path, text), place.is_required) if text else None


def _is_missed_by_reader(field: Node, place: _Place) -> bool:
    if field["schema"]["type"] == "default" or field.get("init") is False:
        return False
    if field.get("serialization_exclude") or field.get("init_only"):
        return True
    alias = field.get("validation_alias")
    if alias is None or place.reads_names:
        return False
    # An alias is a name, a path, or a list of paths.
    names = place.path[-1], field.get("serialization_alias")
    return not any(alias in (name, [name]) or [name] in list(alias) for name in names)


def _walk(schema: Node) -> Iterator[tuple[Node, _Place]]:
    definitions: dict[str, Node] = {}
    seen: set[tuple[int, _Place]] = set()
    pending = [(schema, _Place())]
    for node, place in pending:
        visit = id(node), place._replace(path=())
        if visit in seen:
            continue
        seen.add(visit)
        yield node, place
        definitions.update((each["ref"], each) for each in node.get("definitions", ()))
        inner = _place_within(node, place)
        children = [definitions.get(node.get("schema_ref", "")), *map(node.get, _CHILDREN)]
        if node.get("type") == "tagged-union":
            children = list(node["choices"].values())
        pending += [(child, inner) for child in _nodes_in(children)]
        fields = node.get("fields", {})
        if node.get("type") == "dataclass-args":
            fields = {field["name"]: field for field in fields}
        if isinstance(fields, dict):
            pending += [(field, inner._replace(path=(*place.path, name))) for name, field in fields.items()]


def _place_within(node: Node, place: _Place) -> _Place:
    kind = node.get("type")
    is_required = kind in _WITH_REQUIRED_CHILDREN and node.get("required", True)
    has_validator = kind in ("function-before", "function-wrap") or node.get("custom_init")
    has_serializer = "serialization" in node or node.get("serialization_exclude")
    return _Place(
        place.path,
        place.is_required and is_required,
        place.has_serializer or bool(has_serializer),
        place.has_validator or bool(has_validator),
        place.is_in_table or (bool(node.get("custom_init")) and hasattr(node["cls"], "__table__")),
        place.encodes_bytes or node.get("config", {}).get("val_json_bytes", "utf8") != "utf8",
        place.has_converter or kind == "function-after" or bool(node.get("post_init")),
        place.reads_names or any(map(node.get("config", {}).get, ("populate_by_name", "validate_by_name"))),
    )


def _nodes_in(children: object) -> Iterator[Node]:
    if isinstance(children, dict):
        yield children
    elif isinstance(children, list | tuple):
        for child in children:
            yield from _nodes_in(child)
