"""Each reader of arguments understands each kind of typed value."""

import json
from io import StringIO
from types import SimpleNamespace
from typing import NamedTuple

import pytest
from cryptography.fernet import Fernet
from django.core.management import call_command
from django.urls import reverse

import backwave_django as backwave
from backwave_django.models import Job

WORD = "zanzibar77"


class Kind(NamedTuple):
    """The source of a class ``Paid`` with a field or member ``code``, and how a job gets it."""

    source: str
    annotation: str = "Paid"
    value: str = "Paid(code=WORD)"
    #: How the function and an upcast reach the instance.
    path: str = "event"
    plain_path: str = ""

    @property
    def is_enum(self):
        return "enum" in self.source


DATACLASS = "@dataclass\nclass Paid: code: str\n"
KINDS = {
    "dataclass": Kind(DATACLASS),
    "pydantic dataclass": Kind(DATACLASS.replace("@", "@pydantic.dataclasses.")),
    "model": Kind("class Paid(BaseModel): code: str"),
    "struct": Kind("class Paid(msgspec.Struct): code: str"),
    "enum": Kind("class Paid(enum.Enum): code = WORD", value="Paid(WORD)"),
    "in a list": Kind(DATACLASS, "list[Paid] | None", "[Paid(WORD)]", "event[0]"),
    "in a field": Kind(
        DATACLASS + "class Box(BaseModel): item: Paid",
        "Box",
        "Box(item=Paid(WORD))",
        "event.item",
        "event['item']",
    ),
}
PROGRAM = """
value = {kind.value}
def read(event):
    return {kind.path}.{attribute}
@backwave.job("tests.typed.book", {options})
def book(event: {kind.annotation}, fails=False):
    if fails:
        raise backwave.GiveUp(f"refused {{read(event)}}")
    return event
"""
UPCAST = """
@book.upcast(from_version=1)
def rename(arguments):
    event = arguments["event"]
    if isinstance(old := %s, dict) and old.class_name == "Paid":
        old["number"] = old.pop("code")
    return arguments
"""


@pytest.fixture(autouse=True)
def _encrypt(settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}


def run(*arguments):
    """Return a command's exit code and output."""
    out = StringIO()
    try:
        call_command(*map(str, arguments), stdout=out)
    except SystemExit as stop:
        return stop.code, out.getvalue()
    return 0, out.getvalue()


def functions_in_options(case):
    limit = "limit=backwave.Limit('to:*', 1, by=read)"
    case.enqueue(
        "unique=read, if_duplicate='allow', "
        f"about=read, share=read, tags=lambda event: dict(a=read(event)), {limit}"
    )
    stored = Job.objects.values_list("about", "share", "unique_key", "tags", "limit_key").get()
    assert stored == (WORD, WORD, WORD, {"a": WORD}, f"to:{WORD}")


def names_in_options(case):
    columns = {
        "about='event'": "about",
        "share='event'": "share",
        "limit=backwave.Limit('to:*', 1, by='event')": "limit_key",
    }
    for option, column in columns.items():
        if case.kind.is_enum:
            assert getattr(Job.objects.get(pk=case.enqueue(option).id), column).endswith(WORD)
        else:
            with pytest.raises(backwave.InvalidOption, match="must be a string"):
                case.enqueue(option)


def masking(case):
    history = case.enqueue("secret=['event']", fails=True).wait(1).history()
    assert history.attempts[0].failure.message == "refused ********"
    assert WORD not in f"{history.payload} {history.arguments}"


def manifest(case):
    path = case.fixture("tmp_path") / "manifest.json"
    case.release()
    run("backwave_manifest", "--file", path)
    assert run("backwave_preflight", "--manifest", path)[0] == 0
    case.release(is_renamed=True)
    code, text = run("backwave_preflight", "--manifest", path)
    assert (code, "Paid.code" in text, "break waiting jobs" in text) == (1, True, True)
    case.release(is_renamed=True, has_upcast=True)
    assert run("backwave_manifest", "--file", path)[0] == 0


def manifest_without_classes(case):
    path = case.fixture("tmp_path") / "manifest.json"
    case.release()
    run("backwave_manifest", "--file", path)
    entries = json.loads(path.read_text(encoding="utf-8"))
    for entry in entries.values():
        entry.pop("classes", None)
    path.write_text(json.dumps(entries), encoding="utf-8")
    assert run("backwave_manifest", "--file", path)[0] == 0
    assert run("backwave_preflight", "--manifest", path)[0] == 0


def upcast(case):
    handle = case.enqueue()
    new = case.release(is_renamed=True, has_upcast=True)
    assert handle.wait(1).output == new.value


def history(case):
    handle = case.enqueue("secret=['fails']", fails=False)
    new = case.release("secret=['fails']", is_renamed=True, has_upcast=True)
    assert handle.history().arguments == {"event": new.value, "fails": "********"}
    assert case.fixture("harness").assert_enqueued(new.book, new.value) == handle


def admin_and_downloads(case):
    handle, client = case.enqueue().wait(1), case.fixture("admin_client")
    for view in ("change", "download_payload", "download_output"):
        text = client.get(reverse(f"admin:backwave_job_{view}", args=[handle.id])).content.decode()
        assert WORD in text
        assert case.kind.is_enum or "Paid" in text


def search(case):
    handle = case.enqueue()
    pasted = f'{{"$class": "Paid", "code": "{WORD}"}}'
    for text in [f"event={WORD}"] if case.kind.is_enum else ["Paid", f"code={WORD}", pasted]:
        assert [job.id for job in backwave.find_jobs(search=text)] == [handle.id]
    assert not list(backwave.find_jobs(search="Voided"))


QUICK_READERS = [functions_in_options, names_in_options, masking, upcast, history]
SLOW_READERS = [manifest, manifest_without_classes, search, admin_and_downloads]


def iter_cases():
    for name, kind in KINDS.items():
        cost = pytest.mark.slow if name in {"enum", "in a field"} else pytest.mark.long
        for reader in QUICK_READERS + SLOW_READERS:
            marks = [cost] if reader in SLOW_READERS else []
            yield pytest.param(reader, kind, id=f"{reader.__name__}-{name}", marks=marks)


@pytest.mark.usefixtures("harness")
@pytest.mark.parametrize(("reader", "kind"), list(iter_cases()))
def test_reader_understands_the_value(reader, kind, deploy, request):
    def release(options="", *, is_renamed=False, has_upcast=False):
        attribute = "value" if kind.is_enum else "code"
        source = kind.source + PROGRAM.format(kind=kind, options=options, attribute=attribute)
        source = source.replace("code", "number") if is_renamed else source
        return deploy(source, UPCAST % (kind.plain_path or kind.path) * has_upcast, WORD=WORD)

    def enqueue(options="", **kwargs):
        module = release(options)
        return module.book.enqueue(module.value, **kwargs)

    reader(
        SimpleNamespace(
            kind=kind, release=release, enqueue=enqueue, fixture=request.getfixturevalue
        )
    )


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda events: events[::-1], "[Voided(id='7'), Paid(id='7')]"),
        (lambda events: [e for e in events if e.class_name == "Voided"], "[Voided(id='7')]"),
        (lambda events: [events[1] | {"id": "8"}], "[Voided(id='8')]"),
        (lambda events: json.loads(json.dumps(events)), "[Paid(id='7'), Voided(id='7')]"),
    ],
)
def test_upcast_tells_classes_with_equal_fields_apart(deploy, change, expected):
    module = deploy("""
    @dataclass
    class Paid: id: str
    @dataclass
    class Voided: id: str
    @backwave.job("tests.typed.book")
    def book(events: list[Paid | Voided]): ...
    """)
    payload = module.book.encode(([module.Paid("7"), module.Voided("7")],), {})
    module.book.upcast(from_version=1)(lambda old: {"events": change(old["events"])})
    assert repr(module.book.decode(payload, 1).kwargs["events"]) == expected


@pytest.mark.slow
@pytest.mark.usefixtures("harness")
@pytest.mark.parametrize(("name", "secret"), [("_phrase", ["client"]), ("_token", [])])
def test_private_attribute_is_masked(deploy, admin_client, caplog, name, secret):
    module = deploy(f"""
    class Client(BaseModel):
        {name}: str = pydantic.PrivateAttr("{WORD}")
    @backwave.job("tests.typed.call", secret={secret})
    def call(client: Client):
        raise backwave.GiveUp("refused " + client.{name})
    """)
    handle = module.call.enqueue(module.Client()).wait(1)
    page = admin_client.get(reverse("admin:backwave_job_change", args=[handle.id])).content.decode()
    assert "refused ********" in page
    assert WORD not in page + caplog.text
