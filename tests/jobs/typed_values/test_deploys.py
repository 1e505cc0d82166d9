"""A deploy changes a class while jobs with its instances are waiting."""

from contextlib import suppress
from io import StringIO

import pytest
from django.core.management import call_command

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("harness")]

JOB = """
@backwave.job("tests.typed.ingest")
def ingest(options: list[Options] | None):
    return options
"""
UPCAST = """
@ingest.upcast(from_version=1)
def repair(arguments):
    (old,) = arguments["options"]
    return {"options": [%s]}
"""
MODE = "class Mode(enum.Enum): FAST = 'fast'; SLOW = 'slow'"
HEADS = {
    "dataclass": "@dataclass\nclass Options: ",
    "struct": "class Options(msgspec.Struct): ",
    "model": "class Options(BaseModel): ",
}


@pytest.fixture(
    params=[
        "model",
        *(pytest.param(kind, marks=pytest.mark.long) for kind in ("dataclass", "struct")),
    ]
)
def head(request):
    return HEADS[request.param]


@pytest.fixture
def waiting(deploy, head):
    old = deploy(MODE, head + "size: int; mode: Mode", JOB)
    return old.ingest.enqueue([old.Options(size=50, mode=old.Mode.FAST)])


def preflight():
    out = StringIO()
    with suppress(SystemExit):
        call_command("backwave_preflight", stdout=out)
    return out.getvalue()


def test_class_moves_gains_a_default_and_widens_a_type(deploy, head, waiting):
    moved = deploy(
        MODE, head + "size: int | None; mode: Mode | None; lang: str = 'en'", name="schemas"
    )
    deploy(JOB, Options=moved.Options)
    assert "can run" in preflight()
    assert waiting.wait(1).output == [moved.Options(size=50, mode=moved.Mode.FAST)]


@pytest.mark.parametrize(
    ("mode", "fields", "named", "repair", "result"),
    [
        (MODE, "size: int; mode: Mode; lang: str", "'lang'", "old | {'lang': 'en'}", "lang='en'"),
        (MODE, "mode: Mode; n: int = 0", "'size'", "{'n': old.pop('size'), **old}", "n=50"),
        (MODE, "size: list[int]; mode: Mode", ".size", "old | {'size': [50]}", "size=[50]"),
        (
            MODE,
            "size: Annotated[int, msgspec.Meta(le=9), Field(le=9)]; mode: Mode",
            ".size",
            "Options(size=9, mode=Mode(old['mode']))",
            "size=9",
        ),
        (
            "class Mode(enum.Enum): SLOW = 'slow'",
            "size: int; mode: Mode",
            ".mode: Mode has no member FAST",
            "old | {'mode': 'slow'}",
            "Mode.SLOW",
        ),
    ],
    ids=["required", "renamed", "type", "constraint", "member"],
)
def test_misfit_is_found_quarantined_and_repaired(
    deploy, head, waiting, *, mode, fields, named, repair, result
):
    deploy(mode, head + fields, JOB)
    assert named in preflight()
    assert waiting.wait(600).state == "quarantined"
    assert named in waiting.history().attempts[-1].failure.message
    new = deploy(mode, head + fields, JOB, UPCAST % repair)
    waiting.requeue(actor="ada")
    (options,) = waiting.wait(1).output
    assert (type(options), type(options.mode)) == (new.Options, new.Mode)
    assert result in repr(options)


@pytest.mark.parametrize("repair", ["old", "old | {'size': 1}"])
def test_upcast_converts_to_a_renamed_class(deploy, head, waiting, repair):
    source = (head + "size: int; mode: Mode" + JOB).replace("Options", "Settings")
    new = deploy(MODE, source, UPCAST % repair)
    assert type(waiting.wait(1).output[0]) is new.Settings


def test_result_of_an_upcast_is_validated(deploy, head, waiting):
    deploy(MODE, head + "size: int; mode: Mode", JOB, UPCAST % "old | {'size': 'hunter2'}")
    assert "[0].size" in preflight()
    assert "hunter2" not in preflight()


def test_renumbered_enum_keeps_its_member(deploy):
    old = deploy("Options = enum.Enum('Options', 'B C')", JOB)
    handle = old.ingest.enqueue([old.Options.B])
    new = deploy("Options = enum.Enum('Options', 'A B C')", JOB)
    assert handle.wait(1).output == [new.Options.B]


def test_step_that_no_longer_fits_is_not_taken_for_a_failed_one(deploy, harness):
    job = """
    @backwave.job("tests.typed.agent")
    def agent(ctx=backwave.context()) -> Options | str:
        try:
            result = ctx.remember("charge", Options, size=1)
        except Exception:
            return "charged again"
        ctx.wait_for("go", timeout=3600)
        return result
    """
    handle = deploy(HEADS["model"] + "size: int", job).agent.enqueue()
    harness.run_until_idle()
    deploy(HEADS["model"] + "size: int; lang: str", job)
    assert "'lang'" in preflight()
    handle.send("go")
    assert handle.wait(600).state == "quarantined"
    message = handle.history().attempts[-1].failure.message
    assert "result of 'charge': Options needs the field 'lang'" in message
    new = deploy(HEADS["model"] + "size: int; lang: str = 'en'", job)
    handle.requeue(actor="ada")
    assert handle.wait(1).output == new.Options(size=1)


def test_upcast_repairs_a_position(deploy, harness):
    job = """
    @backwave.job("tests.typed.scan")
    def scan(ctx=backwave.context()) -> Options:
        if ctx.position:
            return ctx.position
        with ctx.checkpoint(Options(size=1)):
            pass
        raise backwave.Snooze(5)
    """
    handle = deploy(HEADS["dataclass"] + "size: int", job).scan.enqueue()
    harness.run_until_idle()
    new = deploy(HEADS["dataclass"] + "page: int", job)
    new.scan.upcast_position(from_version=1)(lambda old: {"page": old["size"]})
    assert "can run" in preflight()
    assert handle.wait(9).output == new.Options(page=1)


def test_preflight_warns_of_plain_values_for_a_class(deploy, caplog):
    deploy("Options = str", JOB).ingest.enqueue(["fast"])
    preflight()
    deploy(MODE, "Options = Mode", JOB, UPCAST % "Mode(old)")
    preflight()
    assert "plain" not in caplog.text
    deploy(MODE, "Options = Mode", JOB)
    assert "can run" in preflight()
    assert "tests.typed.ingest will get plain data for argument 'options'" in caplog.text


@pytest.mark.parametrize("repair", ["Options(size=int(old['size']))", "{'size': int(old['size'])}"])
def test_value_with_two_readings_is_kept_for_an_upcast(deploy, repair):
    to_cents = "pydantic.BeforeValidator(lambda v: round(v * 100) if type(v) is float else v)"
    model = f"class Options(BaseModel): size: Annotated[%s, {to_cents}]"
    old = deploy(model % "float", JOB)
    _, job, _ = (old.ingest.enqueue([old.Options(size=euros)]) for euros in (0.0, 5.0, 0.0))
    deploy(model % "int", JOB)
    assert "convert it in an upcast" in preflight()
    assert job.wait(600).state == "quarantined"
    assert "convert it in an upcast" in job.history().attempts[-1].failure.message
    deploy(model % "int", JOB, UPCAST % repair)
    job.requeue(actor="ada")
    assert repr(job.wait(1).output) == "[Options(size=500)]"
