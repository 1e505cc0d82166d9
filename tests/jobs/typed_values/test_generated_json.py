"""For generated annotations and values, a value's JSON comes back as that value, or is refused."""

import dataclasses
import enum
import json
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from itertools import count
from random import Random  # noqa: TID251 - It is seeded.
from typing import Annotated, Literal, NewType, NotRequired, ReadOnly, TypeAliasType, TypedDict
from uuid import UUID

import msgspec
import pytest
from django.core.exceptions import ValidationError

import backwave_django as backwave
from backwave_django.admin.argument_fields import JSON_NULL, JsonField, coerce_json_arguments
from tests.support.scale import SCALE

type Many[T] = list[T]
numbers = count()


class Mode(enum.Enum):
    FAST = "fast"
    SLOW = "slow"


SAMPLES = {
    int: [0, -1, 2**70],
    float: [0.5, -0.0, 1e300, 3.0],
    bool: [True, False],
    str: ["", "1", "Yes", " a\n", "2027-01-05", "$date"],
    bytes: [b"", b"\xff\x00"],
    Decimal: [Decimal("1.00"), Decimal("12345678901234567.89"), Decimal(7)],
    UUID: [UUID(int=5)],
    date: [date(2027, 1, 5), date.min],
    datetime: [datetime(2027, 1, 5, 9, 0, 0, 1, tzinfo=UTC)],
    time: [time(9, 30), time(0, 0, 0, 1, tzinfo=UTC)],
    timedelta: [timedelta(0), timedelta(days=-1, microseconds=1)],
    Mode: list(Mode),
    Literal["a", 2]: ["a", 2],
}


def generate(random, depth):
    """Return an annotation, and a value of it."""
    if depth == 0:
        cls = random.choice(list(SAMPLES))
        return cls, random.choice(SAMPLES[cls])
    (inner, value), (other, other_value) = (generate(random, random.randrange(depth)) for _ in "ab")
    name = f"Generated{next(numbers)}"
    record = dataclasses.make_dataclass(name, [("a", inner), ("b", other)])
    struct = msgspec.defstruct(name, [("a", inner), ("b", other)])
    shapes = [
        (random.choice([list, Many])[inner], [value] * random.randrange(3)),
        (tuple[inner, other], (value, other_value)),
        (tuple[inner, ...], (value, value)),
        (dict[str, inner], {"$key": value}),
        (inner | None, random.choice([value, None])),
        # The JSON of these members cannot be mistaken for each other.
        (list[inner] | dict[str, other], random.choice([[value], {"a": other_value}])),
        (TypeAliasType(name, inner), value),
        (NewType(name, inner), value),
        (Annotated[inner, "remark"], value),
        (TypedDict(name, {"a": ReadOnly[inner], "b": NotRequired[other]}), {"a": value}),
        (record, record(value, other_value)),
        (struct, struct(value, other_value)),
    ]
    return random.choice(shapes)


def convert(job_type, text):
    """Return what the job gets if ``text`` is typed into a form."""
    parsed = JsonField().clean(text)
    arguments = coerce_json_arguments(job_type, [None if parsed is JSON_NULL else parsed])
    return job_type.decode(job_type.encode(tuple(arguments), {}), 1).kwargs["value"]


def declare(annotation):
    @backwave.job(f"tests.typed.seeded{next(numbers)}")
    def take(value: annotation): ...

    return take


@pytest.mark.parametrize("seed", range(4 * SCALE))
def test_json_of_a_value_comes_back_as_that_value(seed):
    random = Random(seed)  # noqa: S311
    for _ in range(100):
        annotation, value = generate(random, random.randrange(4))
        text = msgspec.json.Encoder(decimal_format=random.choice(["string", "number"])).encode(
            value
        )
        assert repr(convert(declare(annotation), text.decode())) == repr(value), (annotation, text)


@pytest.mark.parametrize("seed", range(4 * SCALE))
def test_json_of_another_type_is_refused_or_gets_the_annotated_type(seed):
    random = Random(seed)  # noqa: S311
    outcomes = set()
    for _ in range(100):
        cls = random.choice([cls for cls in SAMPLES if isinstance(cls, type)])
        text = msgspec.json.encode(generate(random, random.randrange(2))[1]).decode()
        try:
            (converted,) = convert(declare(list[cls]), f"[{text}]")
        except ValidationError:
            outcomes.add("refused")
            continue
        outcomes.add("converted")
        assert type(converted) is cls, text
        if cls is float:
            assert converted == float(json.loads(text))
        elif cls in {int, Decimal, str}:
            written = json.loads(text, parse_float=Decimal)
            assert str(converted) == str(written) or Decimal(str(converted)) == Decimal(written)
    assert outcomes == {"refused", "converted"}
