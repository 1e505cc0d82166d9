"""What the system checks say about ``TASKS``."""

import pytest
from django.apps import apps
from django.core.checks import run_checks
from django.test import override_settings

from backwave_django.tasks import BackwaveBackend

PATH = "backwave_django.tasks.BackwaveBackend"


def found(**params):
    """The ids of what is wrong with an alias, and the texts."""
    messages = BackwaveBackend("default", {"BACKEND": PATH, **params}).check()
    return {message.id: f"{message.msg} {message.hint}" for message in messages}


def test_settings_that_work_are_clean():
    assert found() == found(QUEUES=["default", "mail"]) == found(QUEUES=[]) == {}


def test_the_framework_asks_the_backend(db):
    wrong = {"default": {"BACKEND": PATH, "OPTIONS": {"workers": 5}}}
    with override_settings(TASKS=wrong):
        assert "backwave.E042" in [message.id for message in run_checks()]


def test_an_option_is_an_error_that_says_where_it_belongs():
    said = found(OPTIONS={"workers": 5})
    assert list(said) == ["backwave.E042"]
    assert 'TASKS["default"]["OPTIONS"] has \'workers\'' in said["backwave.E042"]
    assert "@job_options" in said["backwave.E042"]


def test_a_queue_that_no_group_serves_is_a_warning():
    said = found(QUEUES=["default", "nowhere"])
    assert list(said) == ["backwave.W011"]
    assert 'Add "nowhere" to the QUEUES of a group' in said["backwave.W011"]


def test_an_unserved_default_queue_is_not_blamed_on_a_missing_setting(settings):
    settings.BACKWAVE = {"GROUPS": {"night": {"QUEUES": ["night"]}}}
    warning = found()["backwave.W011"]
    assert warning.startswith("""TASKS["default"] has no QUEUES, so it allows 'default', but""")
    assert 'list only served queues in TASKS["default"]["QUEUES"]' in warning
    assert found(QUEUES=["night"]) == {}


def test_a_missing_app_is_an_error(monkeypatch):
    monkeypatch.setattr(apps, "is_installed", lambda _name: False)
    assert list(found()) == ["backwave.E041"]


def test_queues_of_all_groups_may_be_used_unless_some_are_named():
    served = {"critical", "default", "mail", "imports", "reports"}
    assert BackwaveBackend("default", {}).queues == served
    assert BackwaveBackend("default", {"QUEUES": ["mail"]}).queues == {"mail"}
    with override_settings(BACKWAVE={"GROUPS": 5}):
        assert BackwaveBackend("default", {}).queues == set()


@pytest.mark.parametrize("alias", ["default", "other"])
def test_checks_name_the_alias(alias):
    (message,) = BackwaveBackend(alias, {"OPTIONS": {"x": 1}}).check()
    assert message.msg.startswith(f'TASKS["{alias}"]')


def test_queues_follow_overridden_settings(settings):
    backend = BackwaveBackend("default", {})
    settings.BACKWAVE = {"GROUPS": {"default": {"QUEUES": ["default", "night"]}}}
    assert backend.queues == {"default", "night"}
