"""An operator's JSON becomes what the class's own library makes of it."""

import cProfile
import dataclasses
import json
from contextlib import suppress
from functools import reduce
from io import StringIO
from itertools import count
from operator import or_

import msgspec
import pydantic
import pytest
from django.core.exceptions import ValidationError
from django.core.management import CommandError, call_command
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import backwave_django as backwave
from backwave_django.admin.argument_fields import coerce_json_arguments
from tests.support.scale import SCALE

CLASSES = """
class Mail(BaseModel): to: str = "everyone"
class Hook(BaseModel): url: str
class Cat(BaseModel): kind: Literal["cat"] = "cat"
class Dog(BaseModel): kind: Literal["dog"] = "dog"
class Get(msgspec.Struct, tag=True, rename="camel"): item_id: int
class Put(Get): ...
@dataclass(frozen=True)
class Paid: id: str = ""
@dataclass
class Voided: id: str
@dataclass
class Route: target: Mail | Hook
"""
JOB = """
@backwave.job("tests.typed.take")
def take(value: %s):
    return repr(value)
"""
numbers = count()


def enqueue(value):
    out, notes = StringIO(), StringIO()
    arguments = ("tests.typed.take", "--args", json.dumps([value]))
    call_command("backwave_enqueue", *arguments, stdout=out, stderr=notes)
    return backwave.JobHandle(out.getvalue().strip()).wait(1).output, notes.getvalue()


@pytest.mark.usefixtures("harness")
@pytest.mark.parametrize(
    ("annotation", "value", "expected", "note"),
    [
        ("Mail | Hook", {"url": "x"}, "Hook(url='x')", ""),
        ("list[Mail] | list[Hook] | None", [{"url": "x"}], "[Hook(url='x')]", ""),
        ("Route", {"target": {"url": "x"}}, "Route(target=Hook(url='x'))", ""),
        ("Mail | Hook | Get", {"url": "x"}, "Hook(url='x')", ""),
        ("Mail | Hook | Get", {"itemId": 1}, "Get(item_id=1)", ""),
        ("Mail | Get", {"itemId": 1}, "Get(item_id=1)", ""),
        ("Mail | Voided", {"id": "7"}, "Voided(id='7')", ""),
        ("Mail | Hook | dict", {"url": "x"}, "{'url': 'x'}", ""),
        ("Get | Put", {"type": "Put", "itemId": 1}, "Put(item_id=1)", ""),
        ("Paid | Voided", {"id": "7"}, "Paid(id='7')", "Paid was chosen, but Voided fits too"),
        ("Paid | Voided", {}, "Paid(id='')", ""),
        ("Paid | Voided", {"$class": "Voided", "id": "7"}, "Voided(id='7')", ""),
        ("Cat | Dog", {"$class": "Dog"}, "Dog(kind='dog')", ""),
        ("Mail", {"ot": "x"}, "Mail(to='everyone')", "Mail has no field 'ot'"),
    ],
)
def test_command_chooses_the_class(deploy, annotation, value, expected, note):
    deploy(CLASSES, JOB % annotation)
    assert enqueue(value) == (expected, note and f"In argument 'value', {note}.\n")


@pytest.mark.usefixtures("harness")
@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        ("Mail | Hook", {"ulr": "x"}, "no field 'ulr'"),
        ("Paid | Hook", {"di": "7"}, "no field 'di'"),
        ("tuple[Paid, ...]", [{"di": "7"}], "no field 'di'"),
        ("dict[int, Paid]", {"1": {"di": "7"}}, "no field 'di'"),
        ("Annotated[Cat | Dog, Field(discriminator='kind')]", {}, "discriminator"),
        ("Annotated[list[Paid], msgspec.Meta(min_length=1)]", [], "length"),
        ("Annotated[list[Mail], Field(min_length=1)]", [], "at least 1"),
        ("Mail", {"$class": "Hook"}, "is not 'Mail'"),
    ],
)
def test_command_refuses_what_does_not_fit(deploy, annotation, value, problem):
    deploy(CLASSES, JOB % annotation)
    with pytest.raises(CommandError, match=problem):
        enqueue(value)


SCALARS = {int: st.integers(0, 3), str: st.sampled_from(["x", "1"]), float: st.just(1.5)}


@st.composite
def classes(draw, kind, depth):
    """Draw a class, and a strategy for its JSON. Few names make the classes of a union overlap."""
    name = f"Generated{next(numbers)}"
    fields = draw(
        st.dictionaries(st.sampled_from("abc"), types(kind, depth), min_size=1, max_size=2)
    )
    optional = {key: values for key, (_, values) in fields.items() if not draw(st.booleans())}
    required = {key: values for key, (_, values) in fields.items() if key not in optional}
    specs = [(key, fields[key][0]) for key in required]
    specs += [(key, fields[key][0], None) for key in optional]
    if kind == "model":
        extra = draw(st.sampled_from(["ignore", "ignore", "forbid"]))
        declared = {key: (*rest, ...)[:2] for key, *rest in specs}
        cls = pydantic.create_model(name, __config__={"extra": extra}, **declared)
    elif kind == "struct":
        cls, required["type"] = msgspec.defstruct(name, specs, tag=True), st.just(name)
    else:
        cls = dataclasses.make_dataclass(name, specs)
    return cls, st.fixed_dictionaries(required | optional) | st.fixed_dictionaries(required)


@st.composite
def types(draw, kind, depth, *, has_class=False):
    if not has_class and (depth == 0 or draw(st.booleans())):
        cls = draw(st.sampled_from(list(SCALARS)))
        return cls, st.one_of(*SCALARS.values()) if draw(st.booleans()) else SCALARS[cls]
    size = 1 if kind == "dataclass" else draw(st.integers(2, 3))
    members = [draw(classes(kind, depth - 1)) for _ in range(size)]
    union = reduce(or_, (cls for cls, _ in members))
    values = st.one_of(*(each for _, each in members))
    shapes = [
        (union, values),
        (union | None, values | st.none()),
        (list[union], st.lists(values, min_size=1, max_size=2)),
        (tuple[union, ...], st.lists(values, max_size=2)),
        (dict[str, union], st.fixed_dictionaries({"key": values})),
    ]
    return shapes[draw(st.integers(0, len(shapes) - 1))]


def count_calls(job_type, value):
    with cProfile.Profile() as profile, suppress(ValidationError):
        coerce_json_arguments(job_type, [value])
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["model", "struct", "dataclass"])
@settings(max_examples=30 * SCALE, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.data())
def test_json_becomes_what_the_library_makes_of_it_in_linear_time(kind, data):
    annotation, values = data.draw(types(kind, 2, has_class=True))
    value = data.draw(values)

    @backwave.job(f"tests.typed.generated{next(numbers)}")
    def take(items: list[annotation]): ...

    try:
        if kind == "model":
            expected = pydantic.TypeAdapter(annotation).validate_python(value)
        else:
            expected = msgspec.convert(value, annotation)
    except pydantic.ValidationError, msgspec.ValidationError:
        with pytest.raises(ValidationError):
            coerce_json_arguments(take, [[value]])
        return
    try:
        result = repr(coerce_json_arguments(take, [[value]]))
    except ValidationError as error:
        result = str(error)
    # The one difference: Pydantic may choose a model that takes none of the keys.
    is_ignored = kind == "model" and "has no field" in result and has_empty_model(expected)
    assert is_ignored or result == repr([[expected]])
    few, many = (count_calls(take, json.loads(json.dumps([value] * size))) for size in (2, 6))
    assert many < 3.5 * few


def has_empty_model(value):
    if isinstance(value, pydantic.BaseModel):
        return not value.model_fields_set
    return any(map(has_empty_model, value.values() if isinstance(value, dict) else value))


@pytest.mark.parametrize("leaf", [None, "invalid"])
def test_work_grows_linearly_with_the_depth_of_unions(deploy, leaf):
    source = """
    @dataclass
    class And: child: "And | Or | None"; left: int
    @dataclass
    class Or: child: "And | Or | None"
    """
    take = deploy(source, JOB % "And | Or").take
    nested = (reduce(lambda child, _: {"child": child}, range(n), leaf) for n in (1, 5, 10))
    _warm_up, shallow, deep = (count_calls(take, value) for value in nested)
    assert deep < 2.5 * shallow
