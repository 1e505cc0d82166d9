"""After a field's type has changed, a waiting job gets an equal value or a clear refusal."""

from contextlib import suppress

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from backwave_django.core.errors import WrongArguments
from tests.support.scale import SCALE

TYPES = """
from decimal import Decimal
from fractions import Fraction
from pydantic import AfterValidator, Base64Str, BeforeValidator, Json
Cents = Annotated[int, AfterValidator(lambda euros: euros * 100)]
Salted = Annotated[str, BeforeValidator(lambda text: f"salt{text}")]
class Slug(str): ...
def to_cents(value):
    return round(value * 100) if isinstance(value, float) else value
FromEuros = Annotated[int, BeforeValidator(to_cents)]
Scaled = Annotated[int, BeforeValidator(lambda x: x * 100 if isinstance(x, float) else x)]
class Mail(BaseModel):
    to: str = ""
class Hook(BaseModel):
    url: str
class Price(BaseModel):
    amount: int
    @pydantic.model_validator(mode="after")
    def add_tax(self):
        self.amount += 1
        return self
    def __eq__(self, other):
        return repr(self) == repr(other)
"""
JOB = """
@backwave.job("tests.typed.charge")
def charge(line: Line):
    return repr(line.value)
"""
MODEL = "class Line(BaseModel): "
DATACLASS = "@dataclass\nclass Line: "
HEADS = [
    MODEL,
    DATACLASS,
    DATACLASS.replace("@", "@pydantic.dataclasses."),
    "class Line(msgspec.Struct): ",
]
SPLIT = "Annotated[list[Cents], BeforeValidator(lambda one: [one])]"
DECORATED = "int; cents = pydantic.field_validator('value', mode='before')(to_cents)"
MODEL_VALIDATOR = (
    "check = pydantic.model_validator(mode='before')(lambda data: {k: %s for k, v in data.items()})"
)
SLUG = "Annotated[str, AfterValidator(Slug)]"
CUSTOM = "share: Fraction = Fraction(1, 3)"


@pytest.mark.usefixtures("harness")
@pytest.mark.parametrize(
    ("before", "value", "after", "expected"),
    [
        ("Cents", "5", "Cents | None", "500"),
        ("Cents | None", "5", "Cents", "500"),
        ("Cents", "5", "Cents = Field(le=500)", "500"),
        ("Cents = Field(le=9)", "5", "Cents | None = Field(le=9)", "500"),
        ("list[Cents]", "[5]", "tuple[Cents, ...] | None", "(500,)"),
        ("Cents", "5", "Annotated[float, *Cents.__metadata__]", "500.0"),
        ("Json[list[int]]", "'[1]'", "Json[list[int | None]]", "[1]"),
        ("int | float", "500", "FromEuros", "500"),
        ("list[dict]", "[{'url': 'x'}]", "list[Mail] | list[Hook]", "[Hook(url='x')]"),
        ("float", "0.1", "Decimal", "Decimal('0.1')"),
        ("Fraction; n: int = 1", "'1/3'", "Fraction | None; n: float", "Fraction(1, 3)"),
        ("Cents; n: Fraction = Fraction(1)", "5", "Cents = Field(gt=0); n: Fraction", "500"),
        (
            f"Cents; {CUSTOM}",
            "5",
            f"Annotated[Fraction, *Cents.__metadata__]; {CUSTOM}",
            "Fraction(500, 1)",
        ),
    ],
)
def test_validators_do_not_change_a_stored_value(deploy, before, value, after, expected):
    old = deploy(TYPES, f"{MODEL}value: {before}", JOB, f"line = Line(value={value})")
    handle = old.charge.enqueue(old.line)
    deploy(TYPES, f"{MODEL}value: {after}", JOB)
    assert handle.wait(1).output == expected


@pytest.mark.parametrize(
    ("value", "after"),
    [(5, "Cents = Field(le=499)"), (5, "Annotated[Cents, Field(le=9)] | None"), (3**40, "float")],
)
def test_broken_constraints_and_lost_digits_are_refused(deploy, value, after):
    old = deploy(TYPES, f"{MODEL}value: Cents", JOB)
    payload = old.charge.encode((old.Line(value=value),), {})
    with pytest.raises(WrongArguments, match=r"\.value: it (is not valid|would lose)"):
        deploy(TYPES, f"{MODEL}value: {after}", JOB).charge.decode(payload, 1)


@pytest.mark.parametrize(
    ("fields", "restored"),
    [*((f"{head}value: Any", "str") for head in HEADS), (f"{MODEL}value: {SLUG}", "Slug")],
)
def test_field_takes_a_subclass_of_str(deploy, fields, restored):
    module = deploy(TYPES, fields, JOB)
    payload = module.charge.encode((module.Line(value=module.Slug("a")),), {})
    value = module.charge.decode(payload, 1).kwargs["line"].value
    assert (value, type(value).__name__) == ("a", restored)


def test_field_that_an_upcast_renames_keeps_its_value(deploy):
    old = deploy(TYPES, f"{MODEL}amount: Cents", JOB)
    payload = old.charge.encode((old.Line(amount=5),), {})
    charge = deploy(TYPES, f"{MODEL}value: Cents", JOB).charge
    charge.upcast(from_version=1)(lambda old: {"line": {"value": old["line"]["amount"]}})
    assert charge.decode(payload, 1).kwargs["line"].value == 500


LEAVES = {
    "Cents": "5",
    "Salted": "'a'",
    "Base64Str": "'WVE9PQ=='",
    "Price": "Price(amount=1)",
    "float": "2.5",
    "int": "2**60 + 1",
}
#: An annotation around another, and the same for its value.
CONTAINERS = [
    ("list[%s]", "[%s]"),
    ("dict[str, %s]", "{'k': %s}"),
    ("tuple[%s, int]", "(%s, 1)"),
    ("Optional[%s]", "%s"),
]
WIDER = ["%s", "Optional[%s]", "Union[bool, %s, bytes]", "Annotated[%s, AfterValidator(str)]"]


@pytest.mark.slow
@settings(max_examples=60 * SCALE, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.data())
def test_generated_change_gives_an_equal_value_or_a_refusal(deploy, data):
    def draw(choices):
        return data.draw(st.sampled_from(list(choices)))

    before, value = draw(LEAVES.items())
    is_widened = data.draw(st.booleans())
    changes = WIDER if is_widened else ["%s", "Optional[%s]"]
    others = [
        *LEAVES.keys() - {"Salted"},
        "list[int]",
        "Annotated[int, Field(le=9), msgspec.Meta(le=9)]",
    ]
    after = draw(changes) % (before if is_widened else draw(sorted(others)))
    for outer, literal in data.draw(st.lists(st.sampled_from(CONTAINERS), max_size=2)):
        before, value, after = outer % before, literal % value, draw(changes) % (outer % after)
    old = deploy(TYPES, f"{draw(HEADS)}value: {before}", JOB, f"line = Line(value={value})")
    payload = old.charge.encode((old.line,), {})
    new = deploy(TYPES, f"{draw(HEADS)}value: {after}{draw(['', '; added: int = 0'])}", JOB)
    try:
        restored, refusal = new.charge.decode(payload, 1).kwargs["line"].value, ""
    except WrongArguments as error:
        restored, refusal = None, str(error)
    if is_widened:
        assert (repr(restored), refusal) == (repr(old.line.value), "")
    else:
        assert restored == old.line.value or "argument 'line' -> .value" in refusal


@pytest.mark.parametrize(
    ("before", "value", "validator", "after", "expected"),
    [
        ("float", 19.99, "v: Decimal(str(v))", "Decimal", "Decimal('19.99')"),
        ("int", 5, "v, info: info.data.get('other', v)", "Decimal", "Decimal('5')"),
        ("int", 5, "v, info: {'value': v}[info.field_name]", "Decimal", "Decimal('5')"),
        ("list[str]", "a", "v: [v] if isinstance(v, str) else v", "set[str]", "{'a'}"),
        ("float", "1,5", "v: str(v).replace(',', '.')", "Decimal", "Decimal('1.5')"),
    ],
)
def test_value_with_one_reading_fits(deploy, *, before, value, validator, after, expected):
    field = f"{MODEL}value: Annotated[%s, BeforeValidator(lambda {validator})]"
    old = deploy(TYPES, field % before, JOB)
    payload = old.charge.encode((old.Line(value=value),), {})
    line = deploy(TYPES, field % after, JOB).charge.decode(payload, 1).kwargs["line"]
    assert repr(line.value) == expected


@pytest.mark.parametrize(
    ("before", "value", "validator", "after"),
    [
        ("list[str]", "a,b", "v.split(',') if isinstance(v, str) else []", "set[str]"),
        ("int", "yes", "v == 'yes'", "bool"),
        ("int", 5, "v * 100 if isinstance(v, int) else v", "Decimal"),
        ("float", 50.0, "v / 100 if isinstance(v, float) else v", "Decimal"),
        ("float", 5.0, "round(v * 100)", "int"),
        ("float", 5.0, "to_cents(v)", "int"),
        ("float", 0.125, "v * 100 if isinstance(v, float) else v", "int"),
        ("list[float]", [5.0], "[*map(to_cents, v)]", "list[int] | None"),
        ("float", 1999, "Decimal(str(v)) / 100", "Decimal"),
        ("int", 5, "v * 100", "float"),
        ("list[str]", "a", "v.split(',')", "set[str]"),
    ],
)
def test_value_with_two_readings_is_refused(deploy, *, before, value, validator, after):
    field = f"{MODEL}value: Annotated[%s, BeforeValidator(lambda v: {validator})]"
    old = deploy(TYPES, field % before, JOB)
    payload = old.charge.encode((old.Line(value=value),), {})
    with pytest.raises(WrongArguments, match="may already have been through"):
        deploy(TYPES, field % after, JOB).charge.decode(payload, 1)


@pytest.mark.parametrize("head", [HEADS[0], HEADS[2]])
@pytest.mark.parametrize(
    "after",
    [
        "FromEuros | None",
        "Scaled | Decimal",
        SPLIT,
        DECORATED,
        "Annotated[int, pydantic.PlainValidator(to_cents)]",
        "Annotated[int, pydantic.WrapValidator(lambda v, handler: handler(to_cents(v)))]",
        f"int; {MODEL_VALIDATOR % 'to_cents(v)'}",
        "int = Field(alias='v'); " + MODEL_VALIDATOR % "to_cents(v) if k == 'v' else v",
    ],
)
def test_new_validator_cannot_be_told_from_an_old_one(deploy, head, after):
    old = deploy(TYPES, f"{head}value: float", JOB)
    payload = old.charge.encode((old.Line(value=5.0),), {})
    with pytest.raises(WrongArguments, match=r"\.value: it may already .* upcast"):
        deploy(TYPES, f"{head}value: {after}", JOB).charge.decode(payload, 1)


def test_model_validator_that_leaves_the_value_alone_is_no_obstacle(deploy):
    old = deploy(TYPES, f"{MODEL}value: float", JOB)
    payload = old.charge.encode((old.Line(value=5.0),), {})
    new = deploy(TYPES, f"{MODEL}value: int; {MODEL_VALIDATOR % 'v or None'}", JOB)
    assert repr(new.charge.decode(payload, 1).kwargs["line"].value) == "5"


@pytest.mark.filterwarnings("ignore:Pydantic V1 style")
@pytest.mark.parametrize(
    "after",
    [
        "Annotated[Fraction, BeforeValidator(to_cents)]",
        "int; check = pydantic.validator('value', pre=True)(lambda cls, v: to_cents(v))",
        "int; check = pydantic.root_validator(pre=True)(lambda cls, data: data | {'value': 500})",
    ],
)
def test_custom_types_and_deprecated_validators_follow_the_rule(deploy, after):
    old = deploy(TYPES, f"{MODEL}value: float; {CUSTOM}", JOB)
    payload = old.charge.encode((old.Line(value=5.0),), {})
    with pytest.raises(WrongArguments, match="may already have been through"):
        deploy(TYPES, f"{MODEL}value: {after}; {CUSTOM}", JOB).charge.decode(payload, 1)


@pytest.mark.parametrize(
    ("rest", "given"),
    [
        ("; ids: Json[list[int]]", {"value": 5.0, "ids": "[1]"}),
        (f" = Field(alias='v'); {MODEL_VALIDATOR % 'v or None'}", {"v": 5.0}),
    ],
)
def test_alias_or_another_fields_validator_is_no_second_reading(deploy, rest, given):
    field = f"{MODEL}value: Annotated[%s, BeforeValidator(%s)]{rest}"
    old = deploy(TYPES, field % ("float", "lambda v: v or 0"), JOB)
    payload = old.charge.encode((old.Line(**given),), {})
    new = deploy(TYPES, field % ("int", "lambda v: v or 0"), JOB)
    assert repr(new.charge.decode(payload, 1).kwargs["line"].value) == "5"
    with pytest.raises(WrongArguments, match="may already have been through"):
        deploy(TYPES, field % ("int", "to_cents"), JOB).charge.decode(payload, 1)


@pytest.mark.parametrize(("edited", "warns"), [(600.0, True), (599.5, True), ("600", False)])
def test_validator_that_scales_an_edit_of_another_type_warns(deploy, caplog, edited, warns):
    old = deploy(TYPES, f"{MODEL}value: float", JOB)
    payload = old.charge.encode((old.Line(value=500.0),), {})
    charge = deploy(TYPES, f"{MODEL}value: FromEuros", JOB).charge
    charge.upcast(from_version=1)(lambda old: {"line": old["line"] | {"value": edited}})
    charge.decode(payload, 1)
    assert ("changed its edited field 'value'" in caplog.text) is warns


@pytest.mark.usefixtures("harness")
def test_refusal_names_a_cure_for_a_value_that_has_no_upcast(deploy):
    job = JOB.replace("repr(line.value)", "line")
    old = deploy(TYPES, f"{MODEL}value: float", job)
    handle = old.charge.enqueue(old.Line(value=500.0)).wait(1)
    deploy(TYPES, f"{MODEL}value: FromEuros", job)
    with pytest.raises(ValueError, match="former type in a union"):
        _ = handle.refresh().output
    deploy(TYPES, f"{MODEL}value: FromEuros | float", job)
    assert repr(handle.refresh().output.value) == "500.0"


def test_renaming_a_field_does_not_choose_between_two_readings(deploy):
    old = deploy(TYPES, f"{MODEL}amount: Annotated[float, BeforeValidator(to_cents)]", JOB)
    payload = old.charge.encode((old.Line(amount=5.0),), {})
    charge = deploy(TYPES, f"{MODEL}value: FromEuros", JOB).charge
    charge.upcast(from_version=1)(lambda old: {"line": {"value": old["line"]["amount"]}})
    with pytest.raises(WrongArguments, match="may already have been through"):
        charge.decode(payload, 1)


#: Former types with their values, and new types that don't allow those values as they are.
CONVERSIONS = [
    ("float", ["5.0", "5.5"], ["FromEuros", "Scaled", "int", "Decimal"]),
    ("str", ["'5'", "'5.5'"], ["FromEuros", "float", "Decimal", "bool"]),
    ("dict", ["{'url': 'x'}", "{'to': 'x'}", "{}"], ["Mail", "Hook"]),
]


@pytest.mark.slow
@settings(max_examples=60 * SCALE, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.data())
def test_generated_value_of_another_type_becomes_what_pydantic_makes_of_it(deploy, data):
    before, values, types = data.draw(st.sampled_from(CONVERSIONS))
    value = data.draw(st.sampled_from(values))
    members = data.draw(st.lists(st.sampled_from(types), min_size=1, max_size=2, unique=True))
    for outer, literal in data.draw(st.lists(st.sampled_from(CONTAINERS), max_size=2)):
        before, value, members = outer % before, literal % value, [outer % m for m in members]
    old = deploy(TYPES, f"{MODEL}value: {before}", JOB, f"line = Line(value={value})")
    payload = old.charge.encode((old.line,), {})
    new = deploy(TYPES, f"{MODEL}value: Union[{', '.join(members)}]", JOB)
    with suppress(WrongArguments):
        restored = new.charge.decode(payload, 1).kwargs["line"]
        assert repr(restored) == repr(new.Line(value=old.line.value))
