"""A program that uses a form which 2.0 has removed fails loudly."""

import asyncio
from importlib import import_module

import pytest
from django.core.management import CommandError, call_command
from django.urls import NoReverseMatch, reverse

import backwave_django as backwave
from backwave_django import conf, operations
from backwave_django.testing import Harness
from tests.support.pumps.attempts import temporary_job_type

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(
    ("given", "advice"),
    [
        ({"POOLER": "transaction"}, '"DISABLE_SERVER_SIDE_CURSORS": True'),
        ({"DIRECT_URL": "postgresql://shop:hunter2@db/shop"}, 'BACKWAVE["DIRECT_DATABASE"]'),
        ({"SCHEDULES": {"OWNER": "shop"}}, 'BACKWAVE["SCHEDULE_OWNER"]'),
        ({"GROUPS": {"default": {"PURGE": False}}}, 'BACKWAVE["RETENTION"] to None'),
        ({"GROUPS": {"default": {"CONNECTIONS": "reuse"}}}, "fresh"),
    ],
)
def test_setting_is_refused_with_its_replacement(given, advice):
    config, (problem,) = conf.read(given)
    assert config is None
    assert advice in problem.hint
    assert "hunter2" not in f"{problem.text} {problem.hint}"


def test_replacement_of_purge_deletes_nothing():
    config, _ = conf.read({"RETENTION": None})
    assert not config.retention.deletes_anything


@pytest.mark.parametrize(
    ("key", "advice"), [(str, "by=function"), ("host:*", "pass by="), ("queue:video", "LIMITS")]
)
def test_limit_is_refused_with_its_replacement(key, advice):
    with pytest.raises(backwave.InvalidOption, match=advice):
        backwave.Limit(key, 2)


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("backwave_sync_schedules", "Unknown command"),
        ("backwave_manifest --check", "unrecognized arguments"),
        ("runpumps --health-file health", "--http-bind"),
    ],
)
def test_command_is_refused(command, message):
    with pytest.raises(CommandError, match=message):
        call_command(*command.split())


def test_celery_bridge_cannot_be_imported():
    with pytest.raises(ModuleNotFoundError):
        import_module("backwave_django.celery")


def test_attributes_are_gone():
    with temporary_job_type(lambda: None) as job:
        handle = job.enqueue()
        for owner, names in (
            (job, "cls"),
            (job.options(priority=1), "limit"),
            (handle, "set_record set_enqueued"),
            (backwave.Cause, "RETURNED ATTEMPTS TIMEOUT OUTPUT DEADLINE"),
            (operations, "limit_queue rate_queue limit_key rate_key store_input read_input"),
        ):
            assert [name for name in names.split() if hasattr(owner, name)] == []


def test_subclass_of_a_handle_cannot_assign_its_type():
    class Upload(backwave.JobHandle):
        pass

    with pytest.raises(AttributeError, match="type"):
        Upload("0197304c-5b80-7000-8000-000000000000").type = "csv"


def test_wait_refuses_the_keyword_timeout():
    with (
        temporary_job_type(lambda: backwave.current().wait(timeout=0)) as job,
        pytest.raises(TypeError, match="timeout"),
    ):
        job()


async def wait_on_the_loop():
    backwave.current().wait(0)


def test_wait_is_refused_in_an_async_job():
    with temporary_job_type(wait_on_the_loop) as job, Harness(raises=False) as harness:
        handle = job.enqueue()
        harness.run_until_idle()
        assert "ctx.asleep" in handle.history().attempts[0].failure.message


def test_wait_is_allowed_on_a_loop_that_a_plain_job_has_started():
    with temporary_job_type(lambda: asyncio.run(wait_on_the_loop())) as job, Harness():
        assert job.enqueue().wait(1).state == "succeeded"


def test_limit_form_needs_a_key_in_its_url(admin_client):
    with pytest.raises(NoReverseMatch):
        reverse("admin:backwave_limit_set")
    page = admin_client.get("/admin/backwave/limit/set/?key=a", follow=True)
    assert page.request["PATH_INFO"] == reverse("admin:backwave_limit_changelist")
