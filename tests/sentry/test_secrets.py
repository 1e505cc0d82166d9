"""No secret of a job is in any page, command, log or Sentry envelope, however it is escaped."""

import html
import json
import logging
import smtplib
import threading
from base64 import b64encode
from contextvars import copy_context
from functools import partial
from io import StringIO
from urllib.parse import quote, quote_plus

import pytest
import sentry_sdk
from cryptography.fernet import Fernet
from django.core.mail import EmailMessage
from django.core.mail.backends.base import BaseEmailBackend
from django.core.management import call_command
from django.tasks import task
from hypothesis import HealthCheck, Phase, example, given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st

import backwave_django as backwave
from backwave_django.models import Job, Outcome
from backwave_django.monitor.failure_messages import read_failure_messages
from backwave_django.monitor.failures import read_failure_groups
from backwave_django.pumps.joblog import install_job_log_capture
from backwave_django.testing import Harness
from tests.mail.conftest import send_through_jobs
from tests.support.pumps.attempts import temporary_job_type
from tests.support.sentry.inbox import IS_VERSION_2
from tests.support.sentry.jobs import ONCE, TOKEN
from tests.tools.admin_tour.pages import url

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.filterwarnings("ignore:.*(send_default_pii|enable_logs)"),
]

MASK = "********"
ESCAPES = [
    *(str, repr, ascii, json.dumps, html.escape, quote, quote_plus),
    lambda text: quote(text, safe="=&'"),
    lambda text: quote(quote(text, safe="")),
    lambda text: json.dumps(quote(text)).replace("/", "\\/"),
    lambda text: repr(json.dumps(text)),
    lambda text: repr(text.encode()),
]
#: For each place of a secret: the arguments that have it, and the options of the job type.
PLACES = {
    "declared": (lambda secret: {"login": secret}, {"secret": ["login"]}),
    "inside declared": (lambda secret: {"login": {"a": [secret], "b": 1}}, {"secret": ["login"]}),
    "by name": (lambda secret: {"password": secret}, {}),
    "by setting": (lambda secret: {"customer_iban": secret}, {}),
    "nested": (lambda secret: {"login": [{"api_key": secret}]}, {}),
    "header": (lambda secret: {"login": [["Authorization", secret]]}, {}),
    "HTTP/2": (lambda secret: {"login": [[":authority", "x"], ["authorization", secret]]}, {}),
    "doubtful name": (lambda secret: {"login": {"key": secret}}, {}),
    "among many": (lambda secret: {"password": [secret, *(f"other-{n}" for n in range(99))]}, {}),
    "JSON": (lambda secret: {"login": json.dumps({"credentials": {"a": secret}})}, {}),
    "query": (lambda secret: {"login": f"https://a.example/?u[password]={quote_plus(secret)}"}, {}),
    "URL": (lambda secret: {"login": f"https://{quote(secret, safe='')}@a.example/"}, {}),
}
#: A secret has this at both ends. No escaping changes it, so it finds every form of the secret.
MARKER = TOKEN


@pytest.fixture(autouse=True)
def _configure(settings):
    masks = {"SECRET_KEYS": [Fernet.generate_key()], "MASKS": {"HIDE": ["iban"]}}
    settings.BACKWAVE = {**settings.BACKWAVE, **masks}


@pytest.fixture
def init_with_all_data(init_sentry):
    def init(**options):
        if IS_VERSION_2:
            options |= {"send_default_pii": True, "_experiments": {"enable_logs": True}}
        init_sentry(traces_sample_rate=1.0, attach_stacktrace=True, **options)

    return init


def send_span(text):
    if IS_VERSION_2 and sentry_sdk.get_client().options.get("trace_lifecycle") != "stream":
        with sentry_sdk.start_span(op="http.client", name=f"GET {text}") as span:
            span.set_data("http.query", text)
    else:
        attributes = {"sentry.op": "http.client", "url.query": text}
        sentry_sdk.traces.start_span(name=f"GET {text}", attributes=attributes).end()


def leak(secret, ctx):
    """Put each form of a secret wherever a job can put a value, and then fail."""
    text = " ".join(escape(secret) for escape in ESCAPES)
    sentry_sdk.set_tag("seen", secret)
    sentry_sdk.set_user({"id": secret})
    sentry_sdk.set_context("call", {"type": text, "value": ValueError(secret)})
    sentry_sdk.set_extra("call", {secret: {secret}})
    sentry_sdk.add_breadcrumb(message=text, data={"url": text})
    sentry_sdk.capture_message(text)
    send_span(text)
    thread = threading.Thread(target=copy_context().run, args=(send_span, text))
    thread.start()
    thread.join()
    if hasattr(sentry_sdk, "logger"):
        sentry_sdk.logger.error("sent {text}", text=text)
    if hasattr(getattr(sentry_sdk, "metrics", None), "count"):
        sentry_sdk.metrics.count("calls", 1, attributes={"url": text})
    logging.getLogger("shop").error("sent %s", text)
    ctx.progress(1, 2, secret)
    ctx.add_tags(seen=quote(secret), api_token=MARKER)
    ctx.remember("short", lambda: text)
    ctx.remember("long", lambda: [text] * 10)
    with ctx.checkpoint({"at": text}):
        pass
    ctx.output = {"sent": text}
    raise ConnectionError(f"refused {text}") from ValueError(secret)


def read_pages_and_commands(client, job_id):
    for address in (
        url("job_change", job_id),
        url("job_download_payload", job_id),
        url("job_download_output", job_id),
        f"{url('job_changelist')}?state=dead_lettered",
        url("failuregroup_changelist"),
        "/admin/backwave/",
    ):
        response = client.get(address)
        assert response.status_code == 200
        yield address, response.content.decode()
    for command in (["backwave_failures"], ["backwave_why", str(job_id)]):
        call_command(*command, stdout=(printed := StringIO()))
        yield command[0], printed.getvalue()
    yield "alerts", json.dumps(backwave.status(), default=str)


@pytest.mark.parametrize("place", PLACES)
def test_a_secret_is_in_no_output(assert_no_leak, place):
    assert_no_leak(place, "+/= é\\\"'<&%41\n🔑")


@pytest.mark.long
@hypothesis_settings(
    max_examples=30,
    suppress_health_check=list(HealthCheck),
    phases=[Phase.explicit, Phase.generate],
)
@given(
    place=st.sampled_from(list(PLACES)),
    middle=st.text(st.characters(exclude_categories=["Cs", "Cc"]), max_size=8),
)
@example(place="query", middle='"')
@example(place="declared", middle="\xce\xb9\U0010fffd")
def test_no_secret_is_in_any_output(assert_no_leak, place, middle):
    assert_no_leak(place, middle)


@pytest.fixture
def assert_no_leak(init_with_all_data, inbox, admin_client, caplog):
    return partial(run_and_search_outputs, init_with_all_data, inbox, admin_client, caplog)


def run_and_search_outputs(init_with_all_data, inbox, admin_client, caplog, place, middle):  # noqa: PLR0917 - four fixtures
    secret, (build_arguments, options) = MARKER + middle + MARKER, PLACES[place]

    def call(login=None, password=None, customer_iban=None) -> None:
        leak(secret, backwave.current())

    init_with_all_data()
    inbox.items.clear()
    caplog.clear()
    Job.objects.all().delete()
    with temporary_job_type(call, retry=ONCE, **options) as job, Harness(raises=False) as harness:
        handle = job.enqueue(**build_arguments(secret))
        harness.advance(seconds=1)
        assert Outcome.objects.latest("pk").error_class == "ConnectionError"
        outputs = dict(read_pages_and_commands(admin_client, handle.id))
        assert backwave.find_jobs(search=MARKER) == []
    sentry_sdk.flush()
    assert f"refused {MASK}" in outputs[url("job_change", handle.id)]
    assert (len(inbox.events), len(inbox.spans("http.client"))) == (3, 2)
    own_records = [record for record in caplog.records if record.name.startswith("backwave")]
    outputs["log"] = "\n".join(map(logging.Formatter().format, own_records))
    if "secret" in options:
        outputs["stored"] = str([*Outcome.objects.values(), *Job.objects.values("progress")])
    outputs |= {f"{kind} {n}": json.dumps(item) for n, (kind, item) in enumerate(inbox.items)}
    around = {
        name: text[max(at - 80, 0) : at + 80]
        for name, text in outputs.items()
        if (at := text.find(MARKER)) >= 0
    }
    assert around == {}


def fail_quoting(token, ctx: backwave.JobContext = backwave.context()) -> None:
    text = f"no {token} here"
    logging.getLogger("shop").warning(text)
    ctx.progress(1, 2, text)
    ctx.output = text
    raise ValueError(text)


def test_a_value_that_is_masked_by_name_is_stored_as_it_is(admin_client, settings):
    install_job_log_capture()
    with temporary_job_type(fail_quoting, retry=ONCE) as job, Harness(raises=False) as harness:
        handle = job.enqueue("app")
        harness.advance(seconds=1)
        outcome = Outcome.objects.get()
        assert outcome.message == handle.refresh().progress.message == "no app here"
        assert "no app here" in outcome.log
        assert "no app here" in outcome.traceback
        assert "no app here" not in str(dict(read_pages_and_commands(admin_client, handle.id)))
        settings.BACKWAVE = {**settings.BACKWAVE, "MASKS": {"SHOW": ["token"]}}
        outputs = dict(read_pages_and_commands(admin_client, handle.id))
    for name in (url("job_change", handle.id), url("failuregroup_changelist"), "/admin/backwave/"):
        assert "no app here" in outputs[name]


@pytest.mark.parametrize(
    "secret", ["qzjx", *("qzjx" + "w" * length for length in (300, 2_000, 5_000))], ids=len
)
def test_a_value_that_is_masked_by_name_is_shown_nowhere_even_if_cut(admin_client, caplog, secret):
    install_job_log_capture()
    messages = []

    def observer(event) -> None:
        messages.append(event.message)

    with (
        temporary_job_type(fail_quoting, retry=ONCE) as job,
        temporary_job_type(observer) as observer_job,
        Harness(raises=False) as harness,
    ):
        backwave.on_outcome("dead_lettered")(observer_job)
        with backwave.workflow("pay") as flow:
            step = flow.add(job.s(secret))
        harness.advance(seconds=1)
        outputs = dict(read_pages_and_commands(admin_client, step.id))
        outputs["workflow"] = admin_client.get(url("workflow_change", flow.id)).content.decode()
        (failure,) = read_failure_messages(read_failure_groups(now=harness.now)).values()
        assert [each.id for each in backwave.find_jobs(message=failure[0].code)] == [step.id]
    assert messages == [failure[0].text] == [f"no {MASK} here"]
    assert messages[0] in outputs["workflow"]
    own_records = [record for record in caplog.records if record.name.startswith("backwave")]
    outputs["log"] = "\n".join(map(logging.Formatter().format, own_records))
    assert [name for name, text in outputs.items() if "qzjx" in text] == []


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"key": "reports/may.csv", "token_count": 500}, "HTTP 500 while reading reports/may.csv"),
        ({"keys": ["in/2026/Q3_Report-9f8a7b6c.xlsx"]}, "no in/2026/Q3_Report-9f8a7b6c.xlsx"),
        ({"issue_key": "SHOP-123", "private_ip": "10.0.0.7"}, "no SHOP-123 at 10.0.0.7"),
        ({"token_type": "Bearer", "auth_method": "basic"}, "expected Bearer, got basic"),
        ({"credentials": {"region": "eu-west-1", "port": 5432}}, "eu-west-1 has closed 5432"),
        ({"tokens": 9000}, "9000 is too many: reasoning_tokens=800, token_count=9000"),
    ],
)
def test_an_ordinary_value_with_a_doubtful_name_leaves_an_error_readable(
    fail_and_read, arguments, message
):
    def call(**kwargs) -> None:
        raise ValueError(message)

    outputs = fail_and_read(call, **arguments)
    for name in ("log", "sentry", "page", "backwave_failures", url("failuregroup_changelist")):
        assert message in outputs[name]


@pytest.fixture
def fail_and_read(init_with_all_data, inbox, admin_client, caplog):
    """Run a function as a job, and return all that is shown or sent about it."""

    def run(function, **arguments):
        install_job_log_capture()
        init_with_all_data()
        with temporary_job_type(function, retry=ONCE) as job, Harness(raises=False) as harness:
            handle = job.enqueue(**arguments)
            harness.advance(seconds=5)
            Job.objects.filter(output=None).update(output="0")  # Otherwise it has no download.
            outputs = dict(read_pages_and_commands(admin_client, handle.id))
        sentry_sdk.flush()
        own_records = [record for record in caplog.records if record.name.startswith("backwave")]
        return outputs | {
            "page": outputs[url("job_change", handle.id)],
            "log": "\n".join(map(logging.Formatter().format, own_records)),
            "sentry": json.dumps(inbox.items),
        }

    return run


def test_a_variable_that_the_sdk_cuts_shows_no_part_of_a_secret(init_with_all_data, inbox):
    def call(password) -> None:
        _request, _attempts = "-" * 1_000 + password, 3  # Version 2.20 keeps 1,024 characters.
        raise ConnectionError

    init_with_all_data()
    with temporary_job_type(call, retry=ONCE) as job, Harness(raises=False) as harness:
        job.enqueue(MARKER * 10)
        harness.advance(seconds=1)
    sentry_sdk.flush()
    (event,) = inbox.events
    variables = event["exception"]["values"][-1]["stacktrace"]["frames"][-1]["vars"]
    assert (MARKER in variables["_request"], variables["_attempts"]) == (False, "3")


@pytest.mark.parametrize("is_replayed", [False, True])
@pytest.mark.parametrize(
    ("name", "result"), [("access_token", MARKER), ("log in", {"access_token": MARKER})]
)
def test_a_secret_that_a_step_returns_is_in_no_output(fail_and_read, name, result, is_replayed):
    def call() -> None:
        ctx = backwave.current()
        ctx.remember(name, lambda: result)
        ctx.remember("reset password", lambda: "refused")
        if is_replayed:
            ctx.snooze("pause", 1)
        leak(MARKER, ctx)

    outputs = fail_and_read(call)
    assert [name for name, text in outputs.items() if MARKER in text] == []
    assert f"refused {MASK}" in outputs["page"]


def test_a_parent_that_quotes_the_error_of_its_child_shows_no_secret(fail_and_read):
    def parent() -> None:
        ctx = backwave.current()
        (part,) = ctx.gather("parts", [child.s(MARKER)])
        failure = part.history().attempts[-1].failure
        ctx.output = failure.traceback
        raise ValueError(f"the part says {failure.message}")

    with temporary_job_type(fail_quoting, retry=ONCE) as child:
        outputs = fail_and_read(parent)
    assert [name for name, text in outputs.items() if MARKER in text] == []
    assert f"the part says no {MASK} here" in outputs["page"]


@pytest.mark.parametrize(
    "secrets", [["qzjx1"], [f"qzjx{n}" for n in range(9)], ["qzjx", "qzjxy"], ["qzjx", "qzjx1"]]
)
def test_errors_that_differ_only_in_their_secrets_are_one_group(secrets):
    with temporary_job_type(fail_quoting, retry=ONCE) as job, Harness(raises=False) as harness:
        job.enqueue_many([(secret,) for secret in secrets * 3])
        harness.advance(seconds=1)
        ((group,),) = read_failure_messages(read_failure_groups(now=harness.now)).values()
        assert (group.text, group.dead) == (f"no {MASK} here", 3 * len(secrets))
        assert len(backwave.find_jobs(message=group.code)) == group.dead


def fail_with(message, login):
    def call(login) -> None:
        raise ValueError(message)

    with temporary_job_type(call, retry=ONCE, secret=["login"]) as job, Harness(raises=False) as h:
        job.enqueue(login)
        h.advance(seconds=1)


@pytest.mark.parametrize(
    ("login", "message", "shown"),
    [
        ({"region": "us", "version": 1}, "order 4711 was refused, 1 try left: call us", None),
        ({"pin": 471}, "order 4711: wrong PIN 471", f"order 4711: wrong PIN {MASK}"),
        ("us", "refused for us", f"refused for {MASK}"),
        ("Bearer 0123456789abcdef", "bad 0123456789abcdef", f"bad {MASK}"),
        ("https://hooks.example/T01/B02/abcdef", "url: /T01/B02/abcdef", f"url: {MASK}"),
        ("0123456789ab", b64encode(b"an:0123456789ab").decode(), f"YW46{MASK}"),
    ],
    ids=["short parts", "number", "short secret", "bearer", "webhook", "basic"],
)
def test_a_message_stays_readable_around_a_secret(init_sentry, inbox, login, message, shown):
    init_sentry()
    fail_with(message, login)
    (event,) = inbox.events
    assert event["exception"]["values"][0]["value"] == (shown or message)
    assert Outcome.objects.get().message == (shown or message)


class DownBackend(BaseEmailBackend):
    def send_messages(self, email_messages):
        wire_form = email_messages[0].message().as_bytes()
        raise smtplib.SMTPServerDisconnected(f"lost after {len(wire_form)} bytes")


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_the_body_of_a_mail_is_in_no_event(init_with_all_data, inbox, settings, is_encrypted):
    keys = settings.BACKWAVE["SECRET_KEYS"] if is_encrypted else []
    settings.BACKWAVE = {"SECRET_KEYS": keys} if keys else {}
    send_through_jobs(settings, f"{__name__}.DownBackend", queue="default")
    init_with_all_data()
    with Harness(raises=False) as harness:
        body = f"Reset it at https://shop.example/reset/{TOKEN}/"
        EmailMessage("Password", body, to=["ann@example.com"]).send()
        harness.advance(days=30)
    sentry_sdk.flush()
    assert len(inbox.events) == 1
    assert TOKEN not in json.dumps(inbox.items)


@pytest.mark.skipif(not hasattr(sentry_sdk, "traces"), reason="this SDK does not stream spans")
@pytest.mark.parametrize("ends_in_next_job", [False, True])
def test_a_span_that_outlives_its_attempt_has_no_secret(init_sentry, inbox, ends_in_next_job):
    unread = []  # The SDK ends the span of a response that nobody reads when it is collected.

    def call(password: str) -> None:
        if unread:
            unread.pop().end()
        else:
            attributes = {"sentry.op": "http.client", "url.full": password}
            start_span = sentry_sdk.traces.start_span
            unread.append(start_span(name=password, attributes=attributes, active=False))

    init_sentry(traces_sample_rate=1.0, **{"trace_lifecycle": "stream"} if IS_VERSION_2 else {})
    with temporary_job_type(call) as job, Harness() as harness:
        for password in [TOKEN, "another"][: 1 + ends_in_next_job]:
            job.enqueue(password)
            harness.advance(seconds=1)
    for span in unread:
        span.end()
    sentry_sdk.flush()
    assert len(inbox.spans("http.client")) == 1
    assert TOKEN not in json.dumps(inbox.items)


@pytest.mark.skipif(not hasattr(sentry_sdk, "traces"), reason="this SDK does not stream spans")
def test_the_projects_span_callback_still_runs(init_sentry, inbox):
    def rename(span, _hint):
        return span | {"name": span["name"].upper()}

    def call(password: str) -> None:
        send_span(password)

    streaming = {"trace_lifecycle": "stream"} if IS_VERSION_2 else {}
    init_sentry(traces_sample_rate=1.0, before_send_span=rename, **streaming)
    with temporary_job_type(call) as job, Harness() as harness:
        job.enqueue_many([(TOKEN,), (TOKEN,)])
        harness.advance(seconds=1)
    sentry_sdk.flush()
    assert [span.name for span in inbox.spans("http.client")] == [f"GET {MASK}"] * 2
    assert all(span.name.isupper() for span in inbox.spans("queue.process"))


def refuse_token(token):
    raise backwave.GiveUp(f"{token} was refused")


def test_task_whose_log_record_is_masked_is_reported_once(init_sentry, inbox):
    init_sentry()
    with Harness(raises=False) as harness:
        task(backwave.job_options("secrets.refuse_token")(refuse_token)).enqueue(TOKEN)
        harness.run_until_idle()
    (event,) = inbox.events
    assert event["exception"]["values"][-1]["value"] == f"{MASK} was refused"
