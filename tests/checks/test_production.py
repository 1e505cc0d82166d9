import pytest
from cryptography.fernet import Fernet
from django.core import checks
from django.db import connection

import backwave_django as backwave
from tests.mail.conftest import SMTP_BACKEND, send_through_jobs


def checklist(*, deploy=True):
    backwave.job("checklist.without_timeout")(lambda: None)
    messages = checks.run_checks(tags=["backwave"], include_deployment_checks=deploy)
    return {m.id: m.level for m in messages if "backwave.I004" <= m.id <= "backwave.I007"}


def test_new_project_hears_of_each_open_point(settings):
    settings.BACKWAVE = {}
    assert checklist() == dict.fromkeys(
        ["backwave.I004", "backwave.I005", "backwave.I006", "backwave.I007"], checks.INFO
    )


def test_ordinary_check_leaves_the_checklist_out(settings):
    settings.BACKWAVE = {}
    assert checklist(deploy=False) == {}


def test_recommended_settings_close_all_points(settings):
    settings.BACKWAVE = {
        "TIMEOUT": "10 min",
        "ALERTS": "admins",
        "WORKERS_MAY_BE_ABSENT": False,
        "ENVIRONMENT": "production",
    }
    assert checklist() == {}


@pytest.mark.django_db
@pytest.mark.parametrize("tags", [None, ["backwave"]])
def test_no_check_connects_unless_a_database_is_named(django_db_blocker, tags):
    checks.run_checks(tags=["models"])  # Django's own checks ask some servers for their features.
    with django_db_blocker.block():
        checks.run_checks(tags=tags, include_deployment_checks=True)


def plain_mail_levels(*, deploy=True):
    messages = checks.run_checks(tags=["backwave"], include_deployment_checks=deploy)
    return [message.level for message in messages if message.id == "backwave.I100"]


def test_queued_mail_without_keys_is_named_on_deploy(settings):
    assert plain_mail_levels() == []
    send_through_jobs(settings, SMTP_BACKEND)
    assert plain_mail_levels() == [checks.INFO]
    assert plain_mail_levels(deploy=False) == []
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    assert plain_mail_levels() == []


def test_queued_mail_that_is_only_printed_fails_on_deploy(settings):
    def levels(*, deploy=True):
        messages = checks.run_checks(tags=["backwave"], include_deployment_checks=deploy)
        return [message.level for message in messages if message.id == "backwave.E103"]

    send_through_jobs(settings, SMTP_BACKEND)
    assert levels() == []
    send_through_jobs(settings, "django.core.mail.backends.console.EmailBackend")
    assert (levels(), levels(deploy=False)) == ([checks.ERROR], [])


def reuse_messages():
    messages = checks.run_checks(tags=["backwave"], include_deployment_checks=True)
    return [message for message in messages if message.id == "backwave.I097"]


@pytest.mark.django_db
def test_only_mysql_opens_a_connection_per_attempt_by_default(settings):
    settings.BACKWAVE = {}
    assert bool(reuse_messages()) == (connection.vendor == "mysql")


@pytest.mark.django_db
@pytest.mark.database("postgresql")
def test_session_pooler_is_mentioned_only_for_groups_that_have_not_chosen(settings):
    groups = {"a": {"CONNECTIONS": "persistent"}, "b": {"CONNECTIONS": "new_session"}}
    settings.BACKWAVE = {"DIRECT_DATABASE": "default", "GROUPS": groups}
    assert reuse_messages() == []
    settings.BACKWAVE = {"DIRECT_DATABASE": "default", "GROUPS": {**groups, "c": {}}}
    (message,) = reuse_messages()
    assert (message.level, message.msg.rpartition(": ")[2]) == (checks.INFO, "c.")


@pytest.mark.django_db
@pytest.mark.database("postgresql")
@pytest.mark.parametrize(
    ("database", "ours", "is_named"),
    [
        ({}, {}, False),
        ({"DISABLE_SERVER_SIDE_CURSORS": True}, {}, True),
        ({"DISABLE_SERVER_SIDE_CURSORS": True}, {"CANCEL_SQL": False}, False),
        ({"DISABLE_SERVER_SIDE_CURSORS": True}, {"DIRECT_DATABASE": "default"}, False),
        ({}, {"DIRECT_DATABASE": "default"}, True),
        ({"PORT": 6432}, {}, True),
    ],
)
def test_settings_of_a_pooler_bring_up_pgbouncers_version(
    settings, monkeypatch, database, ours, is_named
):
    def levels(**options):
        messages = checks.run_checks(tags=["backwave"], include_deployment_checks=True, **options)
        return [each.level for each in messages if "PgBouncer 1.21" in (each.hint or "")]

    settings.BACKWAVE = ours
    connection.ensure_connection()
    for name, value in database.items():
        monkeypatch.setitem(connection.settings_dict, name, value)
    assert levels(databases=[]) == [checks.INFO] * is_named
    # The server knows better. But from Django 6.1 on, a check also gets these arguments if no
    # database was named, and so must go by the settings.
    is_still_named = is_named
    assert levels(databases=["default"]) == [checks.INFO] * is_still_named
