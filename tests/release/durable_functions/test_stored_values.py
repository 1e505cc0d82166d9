"""Values and exceptions come back as they were, and the last release can read them."""

import json
import subprocess
from collections import Counter, OrderedDict, defaultdict, namedtuple
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from email import message_from_string
from http import HTTPStatus
from io import BytesIO
from pathlib import Path
from urllib.error import HTTPError, URLError
from zoneinfo import ZoneInfo

import pytest
from django.contrib.auth.models import Group
from django.core.exceptions import ValidationError
from django.db import IntegrityError
from django.db.models import TextChoices
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy
from hypothesis import given
from hypothesis import strategies as st

import backwave_django as backwave
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.payload.exceptions import decode_exception, encode_exception
from backwave_django.jobs.runtime.saved_codec import (
    decode_checkpoint_value,
    encode_checkpoint_value,
)
from tests.release.durable_functions.conftest import DAY, ctx, last_error

BERLIN = ZoneInfo("Europe/Berlin")
MIDNIGHT = datetime(2026, 3, 28, tzinfo=BERLIN)
NAMED = timezone(timedelta(hours=1), "CET")
zones = st.sampled_from([None, UTC, NAMED, BERLIN, ZoneInfo("Australia/Lord_Howe")])
clocks = st.datetimes(timezones=zones) | st.times(timezones=st.sampled_from([None, NAMED]))
texts = st.text('a"\\\r\t$<') | st.just("$safe")
handles = st.builds(backwave.JobHandle, st.uuids(), created=st.booleans())
values = st.recursive(
    clocks | texts | texts.map(SafeString) | handles,
    lambda inner: st.lists(inner) | st.tuples(inner) | st.dictionaries(texts, inner),
    max_leaves=5,
)


def look(value):
    """Return all that a program can see of a value."""
    if isinstance(value, dict):
        return [(key, look(each)) for key, each in value.items()]
    if isinstance(value, list | tuple):
        return type(value), [look(each) for each in value]
    return type(value), repr(value), getattr(value, "created", None)


def saved(value):
    return encode_checkpoint_value(value, where="answer", limit=10**6)


@given(values)
def test_saved_value_comes_back_as_it_was(value):
    assert look(decode_checkpoint_value(saved(value))) == look(value)


@pytest.mark.parametrize(
    ("day", "fold"), [((3, 29), 0), ((3, 29), 1), ((10, 25), 0), ((10, 25), 1)]
)
def test_argument_keeps_a_time_that_clocks_skip_or_repeat(day, fold):
    value = datetime(2026, *day, 2, 30, tzinfo=BERLIN, fold=fold)
    assert look(decode(encode(value, where="argument"))) == look(value)


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "Mars/Olympus"])
def test_instant_stays_if_the_zone_has_changed_or_is_unknown(zone):
    assert decode(saved(MIDNIGHT).replace("Europe/Berlin", zone)) == MIDNIGHT


def test_position_stays_at_midnight_when_the_clocks_change(start):
    def body():
        day = ctx().position or MIDNIGHT
        with ctx().checkpoint(day + DAY):
            pass
        if day.day < 31:
            raise backwave.Snooze(1)
        return day.isoformat()

    assert start(body).wait(DAY).output == "2026-03-31T00:00:00+02:00"


@pytest.mark.parametrize(
    "value",
    [
        HTTPStatus.OK,
        TextChoices("Size", "S").S,
        namedtuple("Point", "x")(1),
        OrderedDict(a=1),
        defaultdict(list),
        Counter("a"),
        gettext_lazy("Yes"),
        *(type("Own", (kind,), {})() for kind in (int, float, bytes, list, tuple, dict, time)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_value_that_would_come_back_changed_is_refused(start, value):
    assert "cannot be stored" in last_error(start(lambda: ctx().remember("call", lambda: [value])))


class OwnZone(tzinfo):
    def utcoffset(self, _at):
        return timedelta(hours=1)


@pytest.mark.parametrize(
    "value", [type("Own", (str,), {})(), MIDNIGHT.replace(tzinfo=OwnZone())], ids=["text", "zone"]
)
def test_value_that_comes_back_simpler_is_logged(value, caplog):
    assert decode_checkpoint_value(saved(value)) == value
    assert "answer was saved without its Own" in caplog.text


def raised(call, *args, **kwargs):
    with pytest.raises(Exception) as caught:  # noqa: PT011 - any
        call(*args, **kwargs)
    return caught.value


def caused(error, cause):
    error.__cause__ = cause
    return error


def codes(error):
    return [(each.code, each.params, each.messages) for each in error.error_list]


REQUIRED = ValidationError(gettext_lazy("%(n)s is short"), code="short", params={"n": 1})
HEADERS = message_from_string("Retry-After: 30\n\n")
ERRORS = [
    (REQUIRED, codes),
    (ValidationError([REQUIRED, "plain"]), codes),
    (
        ValidationError({"iban": [REQUIRED]}),
        lambda e: (e.message_dict, e.error_dict["iban"][0].code),
    ),
    (Group.DoesNotExist("no group"), repr),
    (caused(IntegrityError("twice"), KeyError("name")), lambda e: repr(e.__cause__)),
    (
        subprocess.CalledProcessError(2, [Path("ls")], output=b"x" * 50_000),
        lambda e: (e.cmd, e.stdout),
    ),
    (subprocess.TimeoutExpired(cmd="ls", timeout=3), lambda e: e.timeout),
    (
        HTTPError("https://example.org", 429, "Slow down", HEADERS, BytesIO(b"body")),
        lambda e: (e.code, e.reason, e.url, e.headers["retry-after"], getattr(e, "other", None)),
    ),
    (URLError(ConnectionRefusedError(111, "refused")), lambda e: (type(e.reason), e.reason.errno)),
    (raised(bytes.decode, b"a" * 50_000 + b"\xff"), lambda e: (e.start, e.object)),
    (raised(json.loads, "{"), lambda e: (e.pos, e.doc)),
    (raised(compile, "1 +", "a.py", "eval"), lambda e: (e.lineno, e.filename)),
    (OSError(18, "Cross-device link", Path("a"), None, "b"), lambda e: (e.filename, e.filename2)),
    (ModuleNotFoundError("no module", name="a"), lambda e: e.name),
    (KeyError(frozenset({1})), lambda e: e.args),
    (ValueError({1: [HTTPStatus.GONE]}, SafeString("<b>")), lambda e: look(e.args)),
    (ExceptionGroup("two", [REQUIRED, KeyError(1)]), lambda e: codes(e.exceptions[0])),
]


@pytest.mark.parametrize(("error", "read"), ERRORS, ids=[type(e).__name__ for e, _ in ERRORS])
def test_exception_comes_back_as_it_was(error, read):
    copy, lost = decode_exception(encode_exception(error))
    assert (type(copy), str(copy), read(copy)) == (type(error), str(error), read(error))
    assert lost == ["fp"] * isinstance(error, HTTPError)


def test_copy_of_an_http_error_has_an_empty_body_and_needs_no_closing(recwarn):
    with HTTPError("https://example.org", 429, "Slow down", HEADERS, BytesIO(b"body")) as error:
        copy, _lost = decode_exception(encode_exception(error))
    assert copy.read() == b""
    del copy
    assert not [each for each in recwarn if "HTTPError" in str(each.message)]


def test_replay_names_what_the_copy_of_an_exception_lacks(start, caplog):
    def call():
        error = ConnectionError()
        error.response = object()
        raise error

    def body():
        try:
            ctx().remember("call", call)
        except ConnectionError:
            for night in range(3):
                ctx().snooze(f"night {night}", DAY)

    assert start(body).wait(4 * DAY).state == "succeeded"
    assert caplog.text.count("copy of its ConnectionError, which lacks response") == 1


@pytest.mark.django_db
@pytest.mark.parametrize("name", ["taken", "100%" * 40, ""])
def test_error_of_full_clean_keeps_its_messages(name):
    Group.objects.create(name="taken")
    error = raised(Group(name=name).full_clean)
    copy, _lost = decode_exception(encode_exception(error))
    assert copy.message_dict == error.message_dict
    assert copy.error_dict["name"][0].code == error.error_dict["name"][0].code
