"""A secret in each place where a job can get one, and a search in each place where text goes.

``tests/sentry/test_secrets.py`` varies how a secret is escaped. This varies the places.
"""

import json
import logging
import re
from datetime import timedelta
from html import unescape
from io import StringIO
from urllib.parse import urljoin, urlsplit

import django
import pytest
import sentry_sdk
from cryptography.fernet import Fernet
from django.core.mail import EmailMultiAlternatives
from django.core.mail.backends.base import BaseEmailBackend
from django.core.management import CommandError, call_command
from django.db import transaction
from django.tasks import task
from django.utils.log import AdminEmailHandler

import backwave_django as backwave
from backwave_django import alerting
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.celery_broker.conftest import app  # noqa: F401 - a fixture
from tests.mail.conftest import send_through_jobs
from tests.sentry.conftest import inbox, init_sentry  # noqa: F401 - fixtures
from tests.support.pumps.running import RunningNode
from tests.tools.admin_tour.pages import url

#: Each secret begins with this, and ends with the name of its place.
MARKER = "Zq7Xk2Vw9"
ONCE = backwave.Retry(max_attempts=1)
COMMANDS = ("status", "doctor", "failures", "metrics", "preflight")


def secret(place):
    return f"{MARKER}{place}4Rt8"


def refuse(*values):
    raise ConnectionError(f"refused {values}")


def with_arguments(pin=None, password=None, options=None, address=None):
    refuse(pin, password, options, address)


def task_with_arguments(pin):
    refuse(pin)


def call_api():
    address = f"https://ada:{secret('UrlPassword')}@example.com/?api_key={secret('Query')}"
    remote_frame = f'  File "api.py", line 1, in send\n    token={secret("RemoteFrame")}'
    raise OSError(f"401 for url: {address}\n{remote_frame}")


def with_own_values(ctx=backwave.context()):
    login = ctx.remember("log in", lambda: {"access_token": secret("Step")})
    ctx.progress(1, 2, f"token={secret('Progress')}", data={"token": secret("ProgressData")})
    ctx.add_tags(api_token=secret("Tag"))
    ctx.stdout.write(f"password={secret('Stdout')}\n")
    ctx.output = {"api_key": secret("Output")}
    refuse(login["access_token"])


def after_commit():
    transaction.on_commit(call_api)


def after_commit_robustly():
    transaction.on_commit(call_api, robust=True)


def retry_call(self):
    try:
        call_api()
    except OSError as error:
        raise self.retry(exc=error, countdown=0, max_retries=1) from error


def observe(event):
    refuse(event)


class RefusingBackend(BaseEmailBackend):
    def send_messages(self, email_messages):
        (message,) = email_messages
        if "ops@example.com" in message.to:
            django.core.mail.outbox.append(message)
            return 1
        raise backwave.GiveUp(f"refused {message.body} {message.alternatives[0][0]}")


def send_reset_mail():
    link = "https://example.com/reset/MQ/{}/".format
    message = EmailMultiAlternatives("Reset", link(secret("Body")), to=["ada@example.com"])
    message.attach_alternative(f"<a href='{link(secret('Html'))}'>Reset</a>", "text/html")
    message.attach("codes.txt", secret("Attachment"), "text/plain")
    message.merge_data = {"ada@example.com": {"link": link(secret("MergeData"))}}
    message.extra_headers["List-Unsubscribe"] = f"<{link(secret('Unsubscribe'))}>"
    message.send()


def plant_secrets(settings):
    send_through_jobs(settings, f"{__name__}.RefusingBackend", queue="default")
    send_reset_mail()  # Without keys, as by default.
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    named = backwave.job("planted.named", retry=ONCE)(with_arguments)
    declared = backwave.job("planted.declared", retry=ONCE, secret=["pin"])(with_arguments)
    declared.enqueue(secret("Declared"))
    named.enqueue(None, secret("Positional"))
    named.enqueue(options={"headers": [["Authorization", secret("Header")]]})
    named.enqueue(address=f"https://example.com/?token={secret('Address')}")
    task(
        backwave.job_options("planted.task", retry=ONCE, secret=["pin"])(task_with_arguments)
    ).enqueue(secret("Task"))
    backwave.job("planted.api", retry=ONCE)(call_api).enqueue()
    backwave.job("planted.own", retry=ONCE)(with_own_values).enqueue()
    backwave.job("planted.commit", atomic=True)(after_commit).enqueue()
    backwave.parallel(named.s(password=secret("Workflow")), declared.s(secret("Member"))).enqueue()
    backwave.save_schedule("planted", every=60, job=named.s(password=secret("Schedule")))
    backwave.on_outcome("dead_lettered", jobs=["planted.named", "planted.api", "planted.own"])(
        backwave.job("planted.observer", retry=ONCE)(observe)
    )

    @backwave.job("planted.parent", retry=ONCE)
    def parent(ctx=backwave.context()):
        return [part.output for part in ctx.gather("parts", [named.s(password=secret("Part"))])]

    parent.enqueue()


def read_admin(client):
    """Return each page that links lead to, once for each path, and the downloads."""
    pending = ["/admin/backwave/", f"{url('job_changelist')}?state=dead_lettered"]
    for job_id in Job.objects.values_list("pk", flat=True):
        pending += [url(page, job_id) for page in ("job_change", "job_download_payload")]
        pending.append(url("job_download_output", job_id))
    pages, seen = {}, set()
    while pending:
        address = pending.pop()
        pages[address] = client.get(address, follow=True).getvalue().decode()
        for link in re.findall(r'href="([^"#]+)', pages[address]):
            target = urljoin(address, unescape(link))
            # One job's actions stand for those of all jobs.
            kind = re.sub(r"[0-9a-f-]{36}", "", urlsplit(target).path)
            if kind.startswith("/admin/backwave/") and kind not in seen:
                seen.add(kind)
                pending.append(target)
    return pages


def read_command(*arguments):
    printed = StringIO()
    try:
        call_command(*arguments, stdout=printed, stderr=printed)
    except (CommandError, SystemExit) as error:  # Several commands fail while there are problems.
        printed.write(str(error))
    return printed.getvalue()


@pytest.mark.django_db
def test_no_secret_is_shown_logged_mailed_or_sent(
    *,
    settings,
    admin_client,
    caplog,
    mailoutbox,
    init_sentry,  # noqa: F811 - a fixture
    inbox,  # noqa: F811 - a fixture
):
    settings.ADMINS = ["ops@example.com"]
    caplog.set_level(logging.DEBUG, logger="backwave")
    init_sentry(traces_sample_rate=1.0)
    with Harness(raises=False, virtual_now=True) as harness:
        plant_secrets(settings)
        for _ in range(3):
            harness.advance(timedelta(minutes=1))
            alerting.check_and_send_alerts()
        texts = read_admin(admin_client)
        texts |= {name: read_command(f"backwave_{name}") for name in COMMANDS}
        for job in Job.objects.all():
            texts[f"why {job.wire_name} {job.pk}"] = read_command("backwave_why", str(job.pk))
        texts["requeue"] = read_command("backwave_requeue", "--type", "planted.named", "--dry-run")
        texts["status()"] = json.dumps(backwave.status(), default=str)
        found = backwave.find_jobs(search=MARKER)
    sentry_sdk.flush()
    texts["log"] = caplog.text
    texts["mail"] = "\n".join(mail.subject + mail.body for mail in mailoutbox)
    texts["sentry"] = json.dumps(inbox.items, default=str)

    leaks = {name: set(re.findall(rf"{MARKER}(\w+?)4Rt8", text)) for name, text in texts.items()}
    assert {name: places for name, places in leaks.items() if places} == {}
    assert found == []
    # These show that the search has looked at the right texts.
    for name in ("log", "sentry", "failures", url("failuregroup_changelist")):
        assert "api_key=********" in texts[name], name
    assert "Background jobs: " in texts["mail"]
    assert "planted.named" in texts["requeue"]
    assert Job.objects.filter(wire_name="planted.observer", state="dead_lettered").exists()


#: For each place that logs an error, a function that takes Celery's app and enqueues a job.
ENQUEUE_BY_PLACE = {
    "job": lambda _: backwave.job("planted.api", retry=ONCE)(call_api).enqueue(),
    "on_commit": lambda _: backwave.job("planted.commit", atomic=True)(after_commit).enqueue(),
    "robust": lambda _: backwave.job("planted.robust")(after_commit_robustly).enqueue(),
    "robust in atomic": lambda _: backwave.job("planted.robust", atomic=True)(
        after_commit_robustly
    ).enqueue(),
    "celery": lambda celery: celery.task(name="planted.api", shared=False)(call_api).delay(),
    "celery's retry": lambda celery: celery.task(name="planted.retry", bind=True, shared=False)(
        retry_call
    ).delay(),
}


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("place", ENQUEUE_BY_PLACE)
def test_error_in_a_worker_is_logged_mailed_and_sent_with_its_masked_traceback(
    *,
    place,
    settings,
    caplog,
    mailoutbox,
    monkeypatch,
    app,  # noqa: F811 - a fixture
    init_sentry,  # noqa: F811 - a fixture
    inbox,  # noqa: F811 - a fixture
):
    settings.ADMINS = ["ops@example.com"]
    settings.BACKWAVE = {**settings.BACKWAVE, "ALERTS": None}
    mail_handler = AdminEmailHandler()
    mail_handler.setLevel(logging.ERROR)
    monkeypatch.setattr(logging.root, "handlers", [*logging.root.handlers, mail_handler])
    caplog.set_level(logging.INFO, logger="celery")
    init_sentry()
    try:
        ENQUEUE_BY_PLACE[place](app)
        with RunningNode(stop=PumpStopConditions(when_idle=True)) as node:
            node.join()
    finally:
        for name in ("planted.api", "planted.retry"):
            app.tasks.pop(name, None)
    sentry_sdk.flush()

    texts = {
        "log": caplog.text,
        "fields": str([vars(record) for record in caplog.records]),
        "mail": "\n".join(mail.subject + mail.body for mail in mailoutbox),
        "sentry": json.dumps(inbox.items, default=str),
    }
    assert [name for name, text in texts.items() if MARKER in text] == []
    for name, text in texts.items():
        assert "api_key=********" in text, name
        assert "call_api" in text, name
    assert [mail.subject for mail in mailoutbox if "Traceback" in mail.subject] == []
    assert len(inbox.events) == 1
