"""The notes of ``check`` about a Celery setup, which never fail ``--fail-level WARNING``."""

import pytest
from celery import Celery
from celery.schedules import crontab
from django.core import checks
from kombu import Queue

import backwave_django as backwave
from tests.celery_broker.test_effects import declare, note

pytestmark = pytest.mark.django_db
PREFORK = {"broker_transport_options": {"pool": "prefork"}}
WITH_TTL = {"queue_arguments": {"x-message-ttl": 9, "x-max-priority": 9}}


def messages(prefix="backwave.I04"):
    return [each for each in checks.run_checks(tags=["backwave"]) if each.id.startswith(prefix)]


def assert_note(code, words):
    (message,) = messages()
    assert (message.id, message.level) == (f"backwave.{code}", checks.INFO)
    assert words in message.msg


@pytest.mark.parametrize(
    ("config", "code", "words"),
    [
        ({"worker_redirect_stdouts": True}, "I042", "worker_redirect_stdouts"),
        ({"task_publish_retry_policy": {"max_retries": 9}}, "I043", ": task_publish_retry_policy."),
        ({"result_backend_always_retry": True}, "I043", ": result_backend_always_retry."),
        ({"task_queues": [Queue("celery", **WITH_TTL)]}, "I043", "'celery' (x-message-ttl)."),
        ({"task_queues": {"celery": WITH_TTL}}, "I043", "'celery' (x-message-ttl)."),
        ({"task_queues": [Queue("default")]}, "I044", "'celery'"),
        ({"task_routes": {"forge.*": "default"}, "task_default_queue": "main"}, "I044", "'main'"),
        (
            {
                "beat_schedule": {
                    "a": {"task": "t", "schedule": crontab(), "options": {"queue": "default"}}
                }
            },
            "I044",
            "merges",
        ),
    ],
)
def test_a_note_names_what_differs_from_celery(make_app, config, code, words):
    declare(make_app(**config), note)
    assert_note(code, words)


@pytest.mark.parametrize(
    "config",
    [
        {},
        PREFORK | {"worker_redirect_stdouts": True},
        {"worker_redirect_stdouts": False},
        {"result_backend_always_retry": False},
        {"result_backend_always_retry": True, "result_backend": "cache+memory://"},
        {"task_queues": [Queue("celery")], "task_queue_max_priority": 9},
        {"task_default_queue_type": "quorum"},
        {"task_queues": [Queue("default")], "task_default_queue": "default"},
        {"task_time_limit": 600},
    ],
    ids=str,
)
def test_no_note_names_what_works_or_is_not_set(make_app, config):
    declare(make_app(**config), note)
    assert messages() == []


@pytest.mark.parametrize("is_set", [True, False])
@pytest.mark.parametrize(
    ("namespace", "name"),
    [
        ("CELERY", "CELERY_WORKER_REDIRECT_STDOUTS"),
        (None, "CELERY_REDIRECT_STDOUTS"),
    ],
)
def test_a_setting_counts_as_set_under_each_of_its_names(
    make_app, settings, namespace, name, is_set
):
    setattr(settings, "CELERY_BROKER_URL" if namespace else "BROKER_URL", "backwave://")
    if is_set:
        setattr(settings, name, True)
    with Celery("forge", set_as_current=False) as app:
        app.config_from_object("django.conf:settings", namespace=namespace)
        app.set_default()
        assert [each.id for each in messages()] == ["backwave.I042"] * is_set


@pytest.mark.parametrize(
    ("config", "options", "is_named"),
    [
        ({"task_time_limit": 61}, {}, True),
        ({"task_soft_time_limit": 61}, {}, True),
        ({}, {"time_limit": 61}, True),
        ({"task_time_limit": 61}, {"time_limit": 60}, False),
        ({"task_routes": {"forge.*": "other"}}, {"time_limit": 61}, False),
        ({}, {}, True),
    ],
    ids=str,
)
def test_a_note_names_a_task_that_may_outlast_the_shutdown_of_processes(
    make_app, settings, config, options, is_named
):
    declare(make_app(**config), note, **options)
    pool = {"QUEUES": ["default"], "POOL_TYPE": "processes", "SHUTDOWN_TIMEOUT": 60}
    settings.BACKWAVE = {"GROUPS": {"pool": pool, "threads": {"QUEUES": ["other"]}}}
    if is_named:
        has_limit = config or options
        assert_note(
            "I041", "forge.note may run for" if has_limit else "forge.note has no time limit"
        )
    else:
        assert messages() == []


def test_the_timeout_of_a_group_limits_a_task_without_a_time_limit(make_app, settings):
    declare(make_app(), note)
    pool = {"POOL_TYPE": "processes", "SHUTDOWN_TIMEOUT": 60, "TIMEOUT": 60}
    settings.BACKWAVE = {"GROUPS": {"default": pool}}
    assert messages() == []


def test_a_project_must_choose_a_pool_unless_all_its_groups_have_processes(make_app, settings):
    make_app(broker_transport_options={})
    (message,) = messages("backwave.E07")
    assert (message.id, message.level) == ("backwave.E073", checks.ERROR)
    settings.BACKWAVE = {"GROUPS": {"default": {"POOL_TYPE": "processes"}}}
    assert messages("backwave.E07") == []


def test_job_options_on_a_celery_task_are_reported_as_ignored(make_app):
    @make_app().task(name="optioned", shared=False)
    @backwave.job_options(owner=lambda: "acme")
    def optioned():
        pass

    (message,) = messages("backwave.W041")
    assert "@backwave.job_options on optioned" in message.msg


def test_the_warning_about_ignored_parts_says_how_to_silence_it(make_app):
    make_app(task_send_sent_event=True)
    (message,) = messages("backwave.W041")
    assert '"backwave.W041" to SILENCED_SYSTEM_CHECKS' in message.hint
