"""Values that an upcast, a form or a new default has changed meet the rules of their class."""

import enum
from collections.abc import Mapping
from typing import Any, Literal

import pytest
from django.core.exceptions import ValidationError
from pydantic import BaseModel

import backwave_django as backwave
from backwave_django.admin.argument_fields import coerce_json_arguments
from backwave_django.admin.schedules.arguments import read_stored_call
from backwave_django.core.errors import WrongArguments
from backwave_django.models import Schedule

JOB = """
@backwave.job("tests.typed.order")
def order(line: Line): ...
"""
DATACLASS = """
@dataclass(frozen=True)
class Line:
    count: int
    note: str = None
    total: int = field(init=False, default=0)
    def __post_init__(self):
        if self.count < 0:
            raise ValueError("too few")
        object.__setattr__(self, "total", self.count * 2)
"""
MODEL = """
class Line(BaseModel, frozen=True):
    count: int
    note: str = None
    _total: int = 0
    @pydantic.field_validator("count")
    def check(cls, count):
        assert count >= 0, "too few"
        return count
    def model_post_init(self, _context):
        self._total = self.count * 2
"""
each_kind = pytest.mark.parametrize(
    "source",
    [DATACLASS, DATACLASS.replace("@", "@pydantic.dataclasses."), MODEL],
    ids=["dataclass", "pydantic dataclass", "model"],
)


def upcast(module, line, **changes):
    payload = module.order.encode((line,), {})
    module.order.upcast(from_version=1)(lambda old: {"line": old["line"] | changes})
    return module.order.decode(payload, 1).kwargs["line"]


@each_kind
def test_upcast_renews_derived_values(deploy, source):
    module = deploy(source, JOB)
    assert upcast(module, module.Line(count=1), count=4) == module.Line(count=4)


@each_kind
def test_validators_refuse_an_edit(deploy, source):
    module = deploy(source, JOB)
    line = module.Line(count=1)
    stored = read_stored_call(Schedule(payload=module.order.encode((line,), {})))
    with pytest.raises(ValidationError, match="too few"):
        coerce_json_arguments(module.order, {"line": {"count": -1}}, stored=stored)
    with pytest.raises(WrongArguments, match="too few"):
        upcast(module, line, count=-1)


def test_no_field_is_transformed_twice(deploy):
    source = """
    class Line(BaseModel):
        count: int = 1
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: euros * 100)]
    """
    module = deploy(source, JOB)
    edited = upcast(module, module.Line(cents=1), cents=2)
    assert (edited.cents, edited.model_fields_set) == (200, {"cents"})
    module = deploy(source, JOB)
    with pytest.raises(WrongArguments, match="would change its field 'cents'"):
        upcast(module, module.Line(cents=1), count=2)


def test_root_model_is_edited(deploy):
    module = deploy("class Line(pydantic.RootModel[list[int]]): ...", JOB)
    assert upcast(module, module.Line([1]), root=["2"]) == module.Line([2])


@pytest.mark.parametrize(
    "source", [DATACLASS, MODEL + "    rate: float = Field('2', validate_default=True)"]
)
def test_added_field_is_set_as_in_a_new_object(deploy, source):
    old = deploy("@dataclass\nclass Line: count: int", JOB)
    valid, invalid = (old.order.encode((old.Line(count),), {}) for count in (3, -3))
    new = deploy(source, JOB)
    assert new.order.decode(valid, 1).kwargs["line"] == new.Line(count=3)
    assert new.order.decode(invalid, 1).kwargs["line"].count == -3


class Options(BaseModel):
    size: int = 1


class Mode(enum.Enum):
    FAST = "fast"


@pytest.mark.parametrize(
    ("annotation", "given"),
    [
        (Options | dict[str, Any], {"other": 1}),
        (Options | Mapping, {"other": 1}),
        (list[Options] | list[dict], [{"other": 1}]),
        (Mode | Literal["fast"], "fast"),
    ],
)
def test_json_that_the_annotation_allows_is_not_converted(annotation, given):
    @backwave.job("tests.typed.either")
    def either(value: annotation): ...

    assert coerce_json_arguments(either, [given]) == [given]
