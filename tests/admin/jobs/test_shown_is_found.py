"""Whatever a page shows of a job's arguments, the search finds, and nothing that it masks."""

import json
from datetime import UTC
from io import StringIO
from uuid import UUID

import pytest
from django.core.management import CommandError, call_command
from django.utils import timezone
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from backwave_django import monitor
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.payload.codec import encode, encode_call
from backwave_django.models import Job
from backwave_django.monitor.jobs.search import MAX_CHARS
from backwave_django.monitor.redaction import render_arguments_preview, render_masked_values
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html
from tests.support.admin.searches import LIST, found
from tests.support.factories import JobFactory, OutcomeFactory
from tests.support.scale import SCALE

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

SHOWN = """author_id authors authority keyword keywords s3_key s3Key cache_key idempotencyKey
    passengers passport bypass compass capital rapid api_version secretary tokenizer max_tokens
    is_private monkey"""
MASKED = """password Password1 passwd db_pass dbpass pwd passphrase api_key apiKey apikey APIKey
    X-API-KEY apikeyvalue key keys stripe_key s3_secret_key s3AccessKey privateKey keyfile secret
    clientsecret authorization HTTP_AUTHORIZATION auth basicAuth oauth_code authtoken jwt
    csrfmiddlewaretoken access_tokens credentials Set-Cookie signature author_password"""

PIECES = """Acme|O'Brien|Müller|İstanbul|Straße|Иван|订单9001|שלום|हिन्दी|🙂|ORD-41|41|0041|9.5|a=b
|ann+x@example.com|https://a.example/?q=1&r=2|C:\\new|"|'|\\|,|:|=|[|]|{|}|(|%|_|-|.|*|…| |  |\t"""
TEXTS = st.lists(st.sampled_from([*PIECES.split("|"), "\n", "\r\n"]), max_size=6).map("".join)
NAMES = st.sampled_from(["to", "author_id", "line 1", "Content-Type", "名前", "$ref", "api_key"])
VALUES = st.recursive(
    TEXTS
    | st.one_of(
        st.none(),
        st.booleans(),
        st.integers(),
        st.floats(allow_nan=False, allow_infinity=False),
        st.decimals(-1000, 1000, places=2),
        st.uuids(),
        st.dates(),
        st.datetimes(timezones=st.just(UTC)),
        st.timedeltas(),
    ),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.tuples(inner, inner)
        | st.dictionaries(NAMES, inner, max_size=3)
    ),
    max_leaves=4,
)


def search(term):
    return monitor.find_jobs({"search": term, "timing": "due"}, now=timezone.now())


def strings_in(value):
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from strings_in(item)


def copies_of(stored, *more):
    """Return what a user may copy: a stored value as a page shows it, a line or a string of it."""
    page = render_masked_values(stored)
    values = [each for each in strings_in(json.loads(page)) if each != "********"]
    terms = [*more, page.replace("\n", " "), *page.split("\n"), *values]
    terms += [json.dumps(each, ensure_ascii=False)[1:-1] for each in values]
    terms += [line for each in values for line in each.splitlines()]
    terms = [strip_invisible(term) for term in terms if any(map(str.isalnum, term))]
    return [term for term in dict.fromkeys(terms) if len(term) <= MAX_CHARS]


def generated(examples):
    # Shrinking would take minutes, and the failure already lists the terms that were not found.
    return settings(max_examples=examples * SCALE, derandomize=SCALE == 1, phases=[Phase.generate])


@generated(10)
@given(st.lists(VALUES, max_size=2), st.dictionaries(NAMES, VALUES, max_size=3))
def test_search_finds_whatever_is_copied_from_a_page(args, kwargs):
    Job.objects.all().delete()
    job = JobFactory.create(payload=encode_call(args, kwargs))
    terms = copies_of(job.payload, render_arguments_preview(job.payload))
    assert [term for term in terms if search(term) != [job.pk]] == []


@generated(5)
@given(VALUES)
def test_search_finds_whatever_is_copied_from_an_output(value):
    Job.objects.all().delete()
    job = JobFactory.create(output=encode([value], where="output"))
    assert [term for term in copies_of(job.output) if search(term) != [job.pk]] == []


@generated(5)
@given(TEXTS)
def test_search_finds_whatever_is_copied_from_the_last_error(message):
    Job.objects.all().delete()
    job = JobFactory.create(fingerprint="ab12", failed_at=timezone.now(), run=1)
    OutcomeFactory.create(job=job, error_class="shop.Declined", message=message)
    terms = [*message.splitlines(), " ".join(["shop.Declined", *message.split()])]
    terms = [strip_invisible(term) for term in terms if any(map(str.isalnum, term))]
    assert [term for term in terms if search(term) != [job.pk]] == []


@pytest.mark.parametrize("padding", [0, 5_000])
def test_output_is_searched_without_its_secrets(padding):
    output = {"text": "x" * padding, "to": "ann@example.com", "token": "hunter2"}
    job = JobFactory.create(output=encode(output, where="output"))
    assert (search("ann@example.com"), search("hunter2")) == ([job.pk], [])


@pytest.mark.parametrize("name", SHOWN.split())
def test_ordinary_name_is_shown_and_found(name):
    job = JobFactory.create(payload=encode_call((), {name: 4711}))
    assert "4711" in render_masked_values(job.payload)
    assert search(f"{name}=4711") == [job.pk]


@pytest.mark.parametrize("name", MASKED.split())
def test_secret_is_neither_shown_nor_found(name):
    job = JobFactory.create(payload=encode_call((), {"to": [{name: "hunter2"}]}))
    assert "hunter2" not in render_masked_values(job.payload) + render_arguments_preview(
        job.payload
    )
    assert search("hunter2") == search(f'{name}="hun…') == []


def test_setting_hides_and_shows_names(settings, admin_client):
    settings.BACKWAVE = {"MASKS": {"HIDE": ["iban"], "SHOW": ["issue_key"]}}
    job = JobFactory.create(payload=encode_call((), {"issueKey": "BW-7", "taliban": "news"}))
    JobFactory.create(payload=encode_call((), {"customerIBAN": "CH93"}))
    assert (search("BW-7"), search("news"), search("CH93")) == ([job.pk], [job.pk], [])
    assert "not searched: customerIBAN." in checked_html(admin_client.get(LIST, {"q": "other"}))


def test_search_names_the_masked_arguments_that_it_skipped(admin_client):
    JobFactory.create(state="succeeded", payload=encode_call((), {"to": {"api_key": "hunter2"}}))
    note = "Masked arguments were not searched: api_key."
    for term in ("hunter2", "api_key=wrong"):
        assert note in checked_html(admin_client.get(LIST, {"q": term}))
        sent = {"action": "delete", "everything": "1"}
        assert note in checked_html(admin_client.post(f"{LIST}?q={term}", sent))
        with pytest.raises(CommandError, match="Found 0 jobs"):
            call_command("backwave_delete", search=term, reason="x", stderr=(said := StringIO()))
        assert note in said.getvalue()


@pytest.mark.parametrize("rights", [VIEW_PERMISSIONS, (*VIEW_PERMISSIONS, "view_job_sensitive")])
@pytest.mark.parametrize("term", ["01a2c06f…9c89", " 01A2C06F...9C89 "])
def test_short_id_from_the_list_is_found(login_with, rights, term):
    job = JobFactory.create(id=UUID("01a2c06f-e5cc-7681-88ec-627853929c89"))
    JobFactory.create(id=UUID("01a2c06f-e5cc-7681-88ec-627853929c88"))
    assert found(login_with(*rights), term) == [job]


def test_confirmation_shows_the_search_and_the_arguments_that_the_user_may_see(login_with):
    JobFactory.create_batch(2, payload=encode_call((), {"to": "<Acme>", "token": "hunter2"}))
    sent = {"action": "cancel", "everything": "1"}
    client = login_with(*VIEW_PERMISSIONS, "cancel_job", "view_job_sensitive")
    page = checked_html(client.post(client.post(LIST, {"q": "<acme"})["Location"], sent))
    assert "Search: <code>&lt;acme</code>" in page
    assert page.count("to=&quot;&lt;Acme&gt;&quot;") == 2
    assert "hunter2" not in page
    assert "Acme" not in checked_html(login_with(*VIEW_PERMISSIONS, "cancel_job").post(LIST, sent))


@pytest.mark.parametrize(
    "value",
    [
        "postgres://shop:hunter2@db.example/visible",
        "postgres://shop:p@hunter2@db.example/visible",
        "smtp://ann@example.com:hunter2@mail.example/visible",
        "postgres://shop:pa/hunter2@db.example/visible",
        "postgres://shop:/hunter2@db.example/visible",
        "postgres://shop:12/hunter2@db.example/visible",
        "postgres://shop:a@b/c?d#e:hunter2@db.example/visible",
        "postgres://shop:hunter2@db.example/visible?user=ann@example.com",
        "postgres://db.example:5432/visible?password=a@hunter2",
        "https://ann@example.com:hunter2/x@db.example:8443/visible",
        "https://db.example/visible?token=hunter2&page=1",
        '{"password": "hunter2", "user": "visible"}',
        '{"url": "redis://:hunter2@db.example/visible"}',
        [["Accept", "visible"], ["Authorization", "hunter2"]],
        {"otp": "hunter2", "user": "visible"},
    ],
    ids=str,
)
def test_secret_inside_a_value_is_masked_and_the_rest_is_found(value):
    job = JobFactory.create(payload=encode_call((), {"target": value}))
    shown = render_masked_values(job.payload)
    assert "hunter2" not in shown + render_arguments_preview(job.payload)
    (line,) = (line.strip(" ,") for line in shown.splitlines() if "visible" in line)
    for term, jobs in (("visible", [job.pk]), (line, [job.pk]), ("hunter2", [])):
        assert list(monitor.find_jobs({"search": term}, now=timezone.now())) == jobs


@pytest.mark.parametrize(
    "url",
    [
        "https://social.example:8443/@ann",
        "http://[::1]:8000/users/ann@example.com",
        "https://shop.example/a:b/ann@example.com",
        "redis://cache.example:6379/0?client=ann@example.com",
        "redis://host:6379/0/ann@x",
    ],
)
def test_url_without_a_password_is_shown_whole(url):
    job = JobFactory.create(payload=encode_call((), {"target": url}))
    assert url in render_masked_values(job.payload)
    assert search(url) == [job.pk]


def test_two_positional_arguments_are_no_name_and_value():
    job = JobFactory.create(payload=encode_call(("password_reset", "ann@example.com"), {}))
    assert "ann@example.com" in render_masked_values(job.payload)
    assert list(monitor.find_jobs({"search": "ann@example.com"}, now=timezone.now())) == [job.pk]
