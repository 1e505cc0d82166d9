"""The command and the forms convert what is typed to its annotation, or refuse it."""

import json
from datetime import date, datetime
from decimal import Decimal
from io import StringIO
from zoneinfo import ZoneInfo

import pytest
from cryptography.fernet import Fernet
from django.core.management import CommandError, call_command
from django.tasks import task
from django.urls import reverse

import backwave_django as backwave
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.payload.codec import decode_call
from backwave_django.models import Job, OperatorAction, Schedule
from tests.support.admin import schedules
from tests.support.admin.forms import Form

pytestmark = pytest.mark.django_db

NAME = "tests.typed.take"
TYPES = """
from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import *
from decimal import Decimal
from pathlib import Path
type Sku = str
type Day = date | None
type Many[T] = list[T]
type Tree[T] = list[Tree[T]] | tuple[Tree[T], ...] | T
class Stay(TypedDict):
    start: ReadOnly[date]
    note: "NotRequired[str]"
class Box[T](TypedDict): item: T
class Mode(enum.Enum): FAST = "fast"
@dataclass
class Paid: amount: Decimal
@dataclass
class Voided: amount: OnlyForTypeCheckers
@dataclass
class Page[T]: items: tuple[T, ...]
class Bill(BaseModel):
    total: Decimal
    extra: Any
"""
JOB = """
@backwave.job("tests.typed.take", schedulable=True, %s)
def take(value: %s): ...
"""
DAY = "datetime.date(2027, 1, 5)"


def read_argument(model):
    (value,) = registry.get(NAME).decode(model.objects.get().payload, 1).kwargs.values()
    return repr(value)


def enqueue(arguments):
    notes = StringIO()
    call_command("backwave_enqueue", NAME, "--args", arguments, stdout=StringIO(), stderr=notes)
    return notes.getvalue()


def open_run_form(client):
    return Form(client, reverse("admin:backwave_jobtype_run", args=[NAME]))


def fill_schedule(text):
    return schedules.FORM | {"wire_name": NAME, "arguments": f"[{text}]"}


CONVERTED = [
    ("Many[date]", '["2027-01-05"]', f"[{DAY}]"),
    ("Stay", '{"start": "2027-01-05"}', f"{{'start': {DAY}}}"),
    ("Box[date]", '{"item": "2027-01-05"}', f"{{'item': {DAY}}}"),
    ("tuple[int, int]", "[1, 2]", "(1, 2)"),
    ("dict[int, date]", '{"1": "2027-01-05"}', f"{{'1': {DAY}}}"),
    ("set[Mode]", '["fast"]', "[<Mode.FAST: 'fast'>]"),
    ("frozendict[str, int]", '{"a": 1}', "frozendict({'a': 1})"),
    ("bytes", '"aGk="', "b'hi'"),
    ("Path", '"a/b"', "'a/b'"),
    ("list[bool | None]", '["Yes", null]', "[True, None]"),
    ("tuple[int, int, str]", '["5", 1e3, 7]', "(5, 1000, '7')"),
    ("datetime | date", '"2027-01-05"', DAY),
    ("Paid | Voided", '{"amount": 1.10}', "Paid(amount=Decimal('1.10'))"),
    ("Page[Decimal]", '{"items": [1.10]}', "Page(items=(Decimal('1.10'),))"),
    ("Bill", '{"total": 1.10, "extra": [1.10]}', "Bill(total=Decimal('1.10'), extra=[1.1])"),
    ("Sequence[str] | str", '"ann"', "'ann'"),
    ("Any", "[1.10]", "[1.1]"),
]
REFUSED = [
    ("Stay", "{}", "'value': Stay needs the key 'start'"),
    ("dict[int, str]", '{"abc": "x"}', "'value' -> .abc: "),
    ("dict[int, str]", '{"1": "x", "01": "y"}', "two of its keys"),
    ("Sequence[str]", '"ann"', "it must be of type Sequence[str]"),
    ("Iterable[str] | None", '"ann"', "it must be of type Iterable[str]"),
    ("Sequence[str] | int", '"ann"', "it must be of type"),
    ("bytes", "5", "not a valid bytes"),
    ("list[str] | None", "5", "it must be of type list[str]"),
    ("int | list[str] | None", "{}", "it must be of type int | list[str] | None"),
    ("Many[Day]", '[null, "soon"]', "'value' -> [1]: it must be of type date"),
    ("list[pydantic.PositiveInt | None]", "[0]", "greater than 0"),
    ("Tree[int]", "[" * 60 + '"x"' + "]" * 60, "it must be of type"),
    ("Any", "[" * 300 + "]" * 300, "nested deeper than 200 levels"),
]


@pytest.mark.parametrize(("annotation", "text", "expected"), CONVERTED)
def test_command_converts(deploy, annotation, text, expected):
    deploy(TYPES, JOB % ("", annotation))
    enqueue(f"[{text}]")
    assert read_argument(Job) == expected


@pytest.mark.parametrize(("annotation", "text", "problem"), REFUSED, ids=lambda text: text[:20])
def test_command_refuses(deploy, annotation, text, problem):
    deploy(TYPES, JOB % ("", annotation))
    with pytest.raises(CommandError) as raised:
        enqueue(f"[{text}]")
    assert problem in str(raised.value)


@pytest.mark.slow
def test_forms_give_the_same_values(deploy, admin_client):
    annotations, texts, values = zip(*CONVERTED, strict=True)
    deploy(TYPES, JOB % ("", f"tuple[{', '.join(annotations)}]"))
    text = f"[{', '.join(texts)}]"
    open_run_form(admin_client).send(**{"argument-value": text})
    Form(admin_client, schedules.ADD).send(**fill_schedule(text))
    assert read_argument(Job) == read_argument(Schedule) == f"({', '.join(values)})"


def test_each_kind_of_parameter_is_converted():
    @backwave.job(NAME)
    class Report:
        def run(self, day: date, *amounts: Decimal, note: str = None, **days: date): ...  # noqa: RUF013

    enqueue('["2027-01-05", "1.10", 1.10]')
    enqueue('{"day": "2027-01-05", "note": null, "last": "2027-01-05"}')
    day = date(2027, 1, 5)
    assert repr([decode_call(job.payload) for job in Job.objects.order_by("pk")]) == repr(
        [
            ((day, Decimal("1.10"), Decimal("1.10")), {}),
            ((), {"day": day, "note": None, "last": day}),
        ]
    )


def test_annotation_that_only_type_checkers_know_gets_a_note(deploy):
    deploy(JOB % ("", "Money"))
    assert "name 'Money' is not defined" in enqueue('["1.10"]')
    assert read_argument(Job) == "'1.10'"


@pytest.mark.parametrize(
    ("annotation", "text", "note"),
    [
        ("set[int]", "[1, 1]", "the job gets a list, because an argument cannot be of type set"),
        ("dict[int, str]", '{"1": "a"}', "the job gets strings as keys"),
        ("list[Path]", '["a"]', "the job gets a str, because an argument cannot be of type Path"),
        ("Sequence[int] | dict[str, int]", "[1]", ""),
        ("defaultdict[str, int]", "{}", "the job gets a dict"),
        ("object", "[1]", ""),
    ],
)
def test_command_says_what_the_job_gets_in_place_of_its_type(deploy, annotation, text, note):
    deploy(TYPES, JOB % ("", annotation))
    notes = enqueue(f"[{text}]")
    assert note in notes
    assert ("the job gets" in notes) == bool(note)


@pytest.mark.slow
def test_form_says_what_the_job_gets_and_refuses_a_string_for_a_sequence(deploy, admin_client):
    deploy(TYPES, JOB % ("", "set[int] | Sequence[str]"))
    form = open_run_form(admin_client)
    assert "it must be of type" in form.post(**{"argument-value": '"ann"'}).text
    assert "the job gets a list" in form.post(**{"argument-value": "[1, 1]"}).text
    assert read_argument(Job) == "[1, 1]"


def test_large_input_is_refused_before_it_is_converted(deploy):
    source = """
    @dataclass
    class Line:
        def __post_init__(self): built.append(self)
    """
    module = deploy(source, JOB % ("", "list[Line]"), built=[])
    with pytest.raises(CommandError, match="larger than 1,048,576 bytes"):
        enqueue(json.dumps([[{}] * 400_000]))
    assert not module.built


@task
def close_month(day: date): ...


def test_task_of_django_gets_the_json():
    call_command(
        "backwave_enqueue", close_month.module_path, "--args", '["soon"]', stdout=StringIO()
    )
    assert "soon" in Job.objects.get().payload


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "text", "expected"), [("Sku", "A-1", "'A-1'"), ("Day", "", "None")]
)
def test_alias_gets_the_field_of_its_type(deploy, admin_client, annotation, text, expected):
    deploy(TYPES, JOB % ("", annotation))
    open_run_form(admin_client).send(**{"argument-value": text})
    assert read_argument(Job) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "text", "expected"),
    [
        ("Sku", "hunter2", "'hunter2'"),
        ("int = 31337", "86753099", "86753099"),
        ("list[str]", '["hunter2"]', "['hunter2']"),
        ("Literal[86753099, 2]", "86753099", "86753099"),
    ],
)
def test_secret_of_any_type_is_hidden(
    deploy, admin_client, settings, *, annotation, text, expected
):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    deploy(TYPES, JOB % ("secret=['value']", annotation))
    form = open_run_form(admin_client).send_mistake(**{"argument-value": text}, reason="x" * 9999)
    assert 'type="password" name="argument-value"' in form.text
    assert (form.values["argument-value"], "31337" in form.text) == ([""], False)
    form.send(**{"argument-value": text}, reason="")
    assert read_argument(Job) == expected


@pytest.mark.slow
def test_datetime_of_a_schedule_is_in_its_zone(deploy, admin_client):
    deploy(TYPES, JOB % ("", "datetime"))
    values = fill_schedule('"2027-03-01 09:00"') | {"timezone": "America/New_York"}
    Form(admin_client, schedules.ADD).send(**values)
    expected = datetime(2027, 3, 1, 9, tzinfo=ZoneInfo("America/New_York"))
    assert read_argument(Schedule) == repr(expected)


FAILING = """
from django.contrib.auth.models import User
def find_user(value):
    return User.objects.get(pk=value)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "option",
    [
        "owner=find_user",
        "about=find_user",
        "tags=find_user",
        "unique=find_user, if_duplicate='allow'",
        "limit=backwave.Limit('user:*', 1, by=find_user)",
    ],
)
def test_error_in_a_function_of_the_project_is_a_message(deploy, admin_client, option):
    deploy(FAILING, JOB % (option, "int"))
    problem = "= function find_user raised User.DoesNotExist"
    with pytest.raises(CommandError, match=problem):
        enqueue("[404]")
    form = open_run_form(admin_client).send_mistake(**{"argument-value": "404"})
    assert (problem in form.text, form.values["argument-value"]) == (True, ["404"])
    form = Form(admin_client, schedules.ADD).send_mistake(**fill_schedule("404"))
    assert problem in form.text or option.startswith("unique")  # No schedule can have that one.
    assert form.values["arguments"] == ["[404]"]
    assert [model.objects.count() for model in (Job, Schedule, OperatorAction)] == [0, 0, 0]


SENTINELS = """
NOTHING = sentinel("NOTHING")
@dataclass
class Plain: size: int = NOTHING
class Model(BaseModel): size: int | pydantic.MISSING = pydantic.MISSING
@dataclass
class Frozen: sizes: frozendict[str, int]
@backwave.job("tests.typed.take")
def take(value: Plain | Model | Frozen | frozendict):
    return value
"""


@pytest.mark.usefixtures("harness")
@pytest.mark.parametrize(
    "source", ["Plain()", "Model()", "Frozen(frozendict(a=1))", "frozendict(a=[frozendict()])"]
)
def test_sentinel_or_frozendict_comes_back(deploy, source):
    module = deploy(SENTINELS, f"value = {source}")
    output = module.take.enqueue(module.value).wait(1).output
    assert (output, repr(output)) == (module.value, repr(module.value))
