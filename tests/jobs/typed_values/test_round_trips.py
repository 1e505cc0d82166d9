"""A value comes back equal and of the same type, or it is refused with its path."""

import dataclasses
import enum
import json
import sys
from collections import deque
from contextvars import Context
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from functools import cached_property
from http import HTTPStatus
from ipaddress import IPv4Address
from itertools import count
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, TypeVar
from uuid import UUID, uuid4  # noqa: TID251 - a default that differs each time

import msgspec
import pydantic
import pytest
from django.db.models import TextChoices
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, Field, SecretStr
from pydantic.alias_generators import to_camel

import backwave_django as backwave
from backwave_django.models import Job
from tests.support.scale import SCALE

T = TypeVar("T")
numbers = count()


@pytest.fixture(autouse=True)
def _allow_this_module(settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "VALUE_MODULES": [__name__]}


@backwave.job("tests.typed.echo")
def echo(value: "LiteralPage | Any"):  # noqa: UP037
    return value


def round_trip(value):
    return echo.decode(echo.encode((value,), {}), 1).kwargs["value"]


def state(value):
    """Return the types and values at every depth, because ``==`` takes 1 for True."""
    if isinstance(value, BaseModel):
        content = [dict(value), value.model_fields_set, value.__pydantic_private__]
    elif dataclasses.is_dataclass(value):
        content = [getattr(value, field.name) for field in dataclasses.fields(value)]
    elif isinstance(value, msgspec.Struct):
        content = msgspec.structs.astuple(value)
    elif isinstance(value, list | tuple | deque | dict):
        content = value.items() if isinstance(value, dict) else value
    else:
        return type(value), value
    return type(value), [state(item) for item in content]


class Color(enum.Enum):
    RED = "red"
    PAIR = (1, 2)
    NOTHING = None


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Size(TextChoices):
    SMALL = "s"


class Point(NamedTuple):
    x: int
    y: int = 0


TEXT = st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=4) | st.just(
    "$object"
)
LEAVES = [
    (int, st.integers()),
    (str, TEXT),
    (float, st.floats(allow_nan=False)),
    (bytes, st.binary(max_size=3)),
    (Decimal, st.decimals(allow_nan=False, allow_infinity=False)),
    (datetime, st.datetimes(timezones=st.sampled_from([None, UTC]))),
    (Access, st.integers(0, 9).map(Access)),
    (Path, st.just(Path("a/b.txt"))),
    (SecretStr, TEXT.map(SecretStr)),
    (pydantic.HttpUrl, st.just(pydantic.HttpUrl("https://example.com/a?b=1"))),
    (Annotated[int, pydantic.AfterValidator(lambda cents: cents * 100)], st.integers(0, 9)),
    *((kind, st.from_type(kind)) for kind in (bool, date, timedelta, UUID, IPv4Address, Color)),
    *((kind, st.from_type(kind)) for kind in (Size, Point, Literal["a", 1], set[int])),
    (frozenset[Color], st.frozensets(st.sampled_from(Color))),
]
CONFIGS = st.fixed_dictionaries(
    {"arbitrary_types_allowed": st.just(value=True), "populate_by_name": st.just(value=True)},
    optional={
        "frozen": st.booleans(),
        "extra": st.sampled_from(["allow", "forbid"]),
        "alias_generator": st.just(to_camel),
        "use_enum_values": st.booleans(),
    },
)


@st.composite
def types(draw, depth):
    """Draw an annotation, with a strategy for its values."""
    kind, values = draw(
        classes(depth - 1) if depth and draw(st.booleans()) else st.sampled_from(LEAVES)
    )
    forms = [
        (kind, values),
        (Any, values),
        (kind | None, values | st.none()),
        (list[kind], st.lists(values, max_size=2)),
        (tuple[kind, int], st.tuples(values, st.just(1))),
        (dict[str, kind], st.dictionaries(TEXT, values, max_size=2)),
        (dict[Size, kind], st.dictionaries(st.just(Size.SMALL), values, max_size=1)),
    ]
    return draw(st.sampled_from(forms))


@st.composite
def classes(draw, depth):
    name, drawn = f"Generated{next(numbers)}", draw(st.lists(types(depth), max_size=3))
    fields = [(f"field_{index}", kind) for index, (kind, _values) in enumerate(drawn)]
    frozen, slots = draw(st.booleans()), draw(st.booleans())
    match draw(st.sampled_from(["model", "dataclass", "struct"])):
        case "model":
            declared = {key: (kind, Field(exclude=frozen)) for key, kind in fields}
            declared["id"] = (UUID, Field(default_factory=uuid4))
            cls = pydantic.create_model(name, __config__=draw(CONFIGS), **declared)
        case "dataclass":
            made = ("id", UUID, dataclasses.field(default_factory=uuid4))
            cls = dataclasses.make_dataclass(name, [*fields, made], frozen=frozen, slots=slots)
        case _:
            cls = msgspec.defstruct(name, fields, frozen=frozen, array_like=slots, rename="camel")
    actual = (
        type(cls)(f"{name}Child", (cls,), {"__module__": __name__}) if draw(st.booleans()) else cls
    )
    actual.__module__ = __name__
    globals()[actual.__name__] = actual
    values = st.fixed_dictionaries({f"field_{index}": each[1] for index, each in enumerate(drawn)})
    return cls, values.map(lambda arguments: actual(**arguments))


@pytest.mark.long
@settings(max_examples=100 * SCALE, deadline=None, suppress_health_check=list(HealthCheck))
@given(classes(depth=2).flatmap(lambda drawn: drawn[1]))
def test_instances_of_generated_classes_come_back_the_same(value):
    restored = round_trip(value)
    assert restored == value
    assert state(restored) == state(value)


class Page[T](BaseModel):
    items: list[T]


# Pydantic 2.11 makes a class for each context that spells this out.
LiteralPage = Page[Literal["a"]]


class Account(BaseModel, extra="allow", strict=True):
    name: str = Field(validation_alias="Name", serialization_alias="n")
    parent: "Account | None" = None  # noqa: UP037
    status: HTTPStatus = HTTPStatus.OK
    share: Fraction = Fraction(1, 3)
    _visits: list = pydantic.PrivateAttr(default_factory=list)

    @pydantic.field_validator("name")
    @classmethod
    def greet(cls, name):
        return f"Dear {name}"

    def model_post_init(self, _context):
        self._visits.append(date(2027, 1, 1))

    @pydantic.computed_field
    def length(self) -> int:
        return len(self.name)


class Tags(pydantic.RootModel[list[str]]):
    pass


@pydantic.dataclasses.dataclass
class Checked:
    at: datetime
    count: int = Field(default=1, gt=0)


@dataclasses.dataclass
class Box:
    content: Any


@dataclasses.dataclass
class Price:
    cents: int
    factor: dataclasses.InitVar[int]
    currency: str = dataclasses.field(default="EUR", init=False)

    def __post_init__(self, factor):
        self.cents *= factor
        self.label = f"{self.cents} cents"

    @cached_property
    def client(self):
        return object()


class Patch(msgspec.Struct):
    name: str | msgspec.UnsetType = msgspec.UNSET


class Doubling(msgspec.Struct):
    count: int

    def __post_init__(self):
        self.count *= 2


@dataclasses.dataclass
class Bag(dict):
    name: str


@pytest.mark.parametrize(
    "value",
    [
        Account(Name="Ada", parent=Account(Name="Bo"), note=(1, Color.RED)),
        Account.model_construct(name=None),
        Page[Box](items=[Box(1)]),
        Page[list[int] | None](items=[[1], None]),
        LiteralPage(items=["a"]),
        {Color.RED: 1},
        Tags(["a"]),
        Checked("2027-01-01T10:00+02:00"),
        Patch(),
        Box({1: deque([Size.SMALL])}),
        {"a": [(Color.PAIR, None, Access.READ | Access.WRITE)]},
        [Box(1), {"$object": {"class": "os:system"}}, {"$object": {"class": "a"}, "b": 1}],
        SecretStr(""),
    ],
    ids=lambda value: type(value).__name__,
)
def test_features_of_real_models_survive_a_job(harness, value):
    handle = echo.enqueue(value).wait(1)
    assert state(handle.output) == state(handle.history().arguments["value"]) == state(value)
    assert handle.output == value


def test_generic_model_from_another_context_survives_a_job(harness):
    page = Context().run(lambda: Page[Literal["a"]](items=["a"]))
    assert echo.enqueue(page).wait(1).output == page


def test_post_init_does_not_run_twice_and_its_attributes_are_kept():
    price = Price(3, 100)
    assert price.client
    assert vars(round_trip(price)) == {"cents": 300, "currency": "EUR", "label": "300 cents"}


def circular():
    box = Box(None)
    box.content = box
    return box


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ([Box({"a": object()})], r"'value' -> \[0\].content.a: a value of type object"),
        (Box(["\0"]), r"-> .content\[0\]: the string has"),
        (Box(float("nan")), "-> .content: the float nan"),
        (Box(Job()), "-> .content: .* pass the primary key"),
        (Box(deque(maxlen=2)), "-> .content: this deque would not come back"),
        (Doubling(1), "changes the field 'count'"),
        (Bag("a"), "inherits from a built-in type"),
        (Account.model_construct(), "field 'name' has no value"),
        (circular(), "contains itself"),
        (HTTPStatus.OK, r'set BACKWAVE\["VALUE_MODULES"\] = \[".*", "http"\]'),
        (enum.Enum("Unnamed", "A").A, "could not import the class"),
    ],
)
def test_value_that_would_change_is_refused_with_its_path(value, message):
    with pytest.raises(backwave.UnserializableValue, match=message):
        echo.enqueue(value)


@pytest.mark.long
def test_huge_value_is_refused_without_reading_all_of_it():
    with pytest.raises(backwave.PayloadTooLarge):
        echo.enqueue([[[Box(1)] * 10_000] * 10_000] * 10_000)


def test_stored_format():
    color = {"class": f"{__name__}:Color", "member": "RED", "value": "red"}
    box = {"class": f"{__name__}:Box", "types": "be390d", "fields": {"content": {"$object": color}}}
    stored = {"args": [], "kwargs": {"value": {"$object": box}}, "$typed": True}
    assert json.loads(echo.encode((Box(Color.RED),), {})) == stored


@pytest.mark.parametrize(
    "path",
    [
        "this:Zen",
        "http:HTTPStatus",
        f"{__name__}:HTTPStatus",
        f"{__name__}:circular",
        "backwave_django.models:Job",
        "library:Missing",
    ],
)
def test_edited_row_imports_and_calls_nothing_else(harness, settings, tmp_path, monkeypatch, path):
    (tmp_path / "library.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    settings.BACKWAVE = {**settings.BACKWAVE, "VALUE_MODULES": [__name__, "library"]}
    handle = echo.enqueue(1)
    value = {"$object": {"class": path, "value": 200}}
    Job.objects.update(payload=json.dumps({"args": [value], "kwargs": {}}))
    assert handle.wait(600).state == "quarantined"
    assert not sys.modules.keys() & {"this", "library"}
