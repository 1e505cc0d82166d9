import shlex
from unittest.mock import Mock

import pytest

from backwave_django.models import Job
from tests.release.docs.pages import Guide, manage

GUIDE = Guide("integrate/secret-arguments.md")


@pytest.fixture
def make_key(capsys):
    def make():
        exec(shlex.split(GUIDE.block("generate_key", "sh"))[-1])  # noqa: S102 - our own documentation
        return capsys.readouterr().out.strip()

    return make


@pytest.fixture
def handle(project, settings, monkeypatch, harness, make_key):
    monkeypatch.setenv("JOB_KEY", make_key())
    settings.BACKWAVE = project.run(GUIDE.block("SECRET_KEYS")).BACKWAVE
    project.module("orders.marketplace")
    return project.run(GUIDE.block("def sync_shop")).sync_shop.enqueue(1, "open sesame")


def test_only_the_function_sees_the_token(project, handle, harness, admin_client):
    synced = []
    project.module("orders.marketplace", sync=lambda *arguments: synced.append(arguments))
    assert "sesame" not in str(Job.objects.values().get())
    page = admin_client.get(f"/admin/backwave/job/{handle.id}/change/").text
    assert ("sesame" in page, "********" in page) == (False, True)
    harness.run_until_idle()
    assert synced == [(1, "open sesame")]


def test_preflight_fails_while_a_waiting_job_needs_the_old_key(handle, settings, make_key):
    preflight = GUIDE.command("backwave_preflight")
    (old,), new = settings.BACKWAVE["SECRET_KEYS"], make_key()
    settings.BACKWAVE = {"SECRET_KEYS": [new, old]}
    manage(preflight)
    settings.BACKWAVE = {"SECRET_KEYS": [new]}
    assert "sync_shop" in manage(preflight, exits=1)
    Job.objects.update(state="dead_lettered", cause="failed", terminal_at=handle.created_at)
    manage(preflight)


@pytest.mark.usefixtures("handle")
def test_token_from_the_database_stays_out_of_the_error(project, harness, admin_client, caplog):
    def push(token):
        raise ConnectionError(f"no answer from /shops/{token}/stock")

    harness.raises = False
    project.module("orders.marketplace", push=push, sync=Mock(), Error=ConnectionError)
    project.module("orders.models", Shop=Mock(**{"objects.get.return_value.token": "ali-baba"}))
    push_stock = project.run(GUIDE.block("def push_stock")).push_stock
    job = push_stock.enqueue(1)
    harness.run_until_idle()
    page = admin_client.get(f"/admin/backwave/job/{job.id}/change/").text
    for text in (page, caplog.text):
        assert ("ali-baba" in text, "ConnectionError" in text) == (False, True)
    project.module("orders.marketplace", push=Mock())
    assert job.wait(3600).state == "succeeded"
