"""Secret arguments of jobs and tasks."""

from contextlib import suppress
from decimal import Decimal

import pytest
from cryptography.fernet import Fernet
from django.apps import apps
from django.tasks import task
from django.urls import reverse

import backwave_django as backwave
from backwave_django import conf, monitor
from backwave_django.checks.settings import check_secret_encryption_setup
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.models import Job, Outcome
from backwave_django.testing import Harness

OLD, NEW = (Fernet.generate_key().decode() for _ in range(2))
VALUE = "tok_hunter2"
MASK = "********"
seen = []


@pytest.fixture(autouse=True)
def set_keys(settings):
    def change(keys):
        settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": keys}

    seen.clear()
    change([OLD])
    return change


def sync_shop(shop, pin, /, card=None):
    seen.append((shop, pin, card))


@pytest.fixture
def sync(set_keys):
    return backwave.job("secrets.sync", secret=["pin", "card"])(sync_shop)


def all_rows():
    models = apps.get_app_config("backwave").get_models()
    return str([list(model.objects.values()) for model in models if model._meta.managed])


def test_function_gets_the_values_and_nothing_else_has_them(sync, run, admin_client, caplog):
    caplog.set_level("DEBUG")
    card = {"number": VALUE, "limit": Decimal("1.50")}
    handle = sync.enqueue(7, VALUE, card=card)
    run()
    assert seen == [(7, VALUE, card)]
    assert handle.history().arguments == {"*": [7, MASK], "card": MASK}
    page = admin_client.get(reverse("admin:backwave_job_change", args=[handle.id])).text
    assert handle.history().payload.count("$secret") == 2
    assert VALUE not in all_rows() + page + caplog.text


def test_results_of_tasks_show_the_mask(run):
    secret_task = task(backwave.job_options("secrets.task", secret=["pin"])(log_in))
    result = secret_task.enqueue(VALUE, shop=7)
    assert (result.args, result.kwargs) == ([MASK], {"shop": 7})
    run()
    result.refresh()
    assert (result.args, result.kwargs, seen) == ([MASK], {"shop": 7}, [VALUE])
    assert VALUE not in all_rows()


def log_in(pin, shop):
    seen.append(pin)


def test_rotation_keeps_old_jobs_and_preflight_says_when_a_key_may_go(sync, set_keys, run):
    sync.enqueue(1, "old")
    set_keys(f"{NEW}, {OLD}\n")
    sync.enqueue(2, "new")
    set_keys([NEW])
    (stranded,) = monitor.find_unrunnable_work()[0].elements()
    assert "no key in" in stranded.problem
    set_keys([NEW, OLD])
    run()
    assert sorted(seen) == [(1, "old", None), (2, "new", None)]


@pytest.mark.parametrize("keys", [[], [NEW]], ids=["none", "other"])
def test_pump_without_the_key_leaves_the_job_to_another(sync, set_keys, run, keys):
    sync.enqueue(1, VALUE)
    set_keys(keys)
    run()
    assert (Job.objects.values_list("state", "spent").get(), seen) == (("scheduled", 0), [])
    assert "SECRET_KEYS" in Outcome.objects.first().message


def test_jobs_outlast_a_change_of_the_declaration_and_upcasters_get_plain_values(run):
    backwave.job("secrets.sync")(sync_shop).enqueue(1, "before")
    backwave.job("secrets.sync", secret=["card"])(sync_shop).enqueue(2, "", card="during")
    after = backwave.job("secrets.sync", secret=["pin"])(sync_shop)
    after.upcast(from_version=1)(lambda given: given | {"card": given.get("card", "").upper()})
    run()
    assert sorted(seen) == [(1, "before", ""), (2, "", "DURING")]


def test_masked_argument_can_be_enqueued_again(sync, run):
    first = sync.enqueue(1, VALUE)
    masked = first.history().arguments["*"]
    sync.enqueue(*masked)
    with pytest.raises(backwave.UnserializableValue, match="mask of a secret"):
        sync.enqueue(masked, "")
    run()
    assert seen == [(1, VALUE, None)] * 2


def test_without_keys_checks_and_enqueues_fail(sync, set_keys, db):
    assert check_secret_encryption_setup() == []
    set_keys([])
    assert [each.id for each in check_secret_encryption_setup()] == ["backwave.E055"]
    with pytest.raises(backwave.ConfigurationError, match="SECRET_KEYS"):
        sync.enqueue(1, VALUE)
    assert not Job.objects.exists()


def test_errors_and_settings_show_neither_values_nor_keys(sync):
    with pytest.raises(backwave.UnserializableValue, match="argument 'pin'") as refusal:
        sync.enqueue(1, VALUE + "\0")
    assert VALUE not in str(refusal.value)
    assert OLD not in f"{conf.get_config()} {conf.get_config().formatted_values()}"


@pytest.mark.parametrize("options", [{"secret": "pim"}, {"secret": "pin", "share": "pin"}])
def test_declaration_that_would_not_hide_the_value_is_refused(options):
    with pytest.raises(backwave.InvalidDeclaration):
        backwave.job("secrets.wrong", **options)(sync_shop)


def test_schedules_and_observers_are_refused(sync):
    with pytest.raises(backwave.InvalidOption, match="schedule cannot have secret"):
        sync.s(1, VALUE).schedule_spec(None, rule=ScheduleRule, catch_up=None, no_overlap=False)
    with pytest.raises(backwave.InvalidDeclaration, match="remove secret="):
        backwave.on_outcome("succeeded")(
            backwave.job("secrets.x", secret=["event"])(lambda event: event)
        )


def test_preflight_finds_the_key_that_only_a_saved_exception_needs(db, set_keys):
    @backwave.job("secrets.parse", secret=["pin"])
    def parse(pin, ctx=backwave.context()):
        with suppress(ValueError):
            ctx.remember("parse", int, pin)
        ctx.snooze("rest", 60)

    with Harness() as harness:
        parse.enqueue(VALUE)
        set_keys([NEW, OLD])
        harness.run_until_idle()
    assert not monitor.find_unrunnable_work()[0]
    set_keys([OLD])
    (stranded,) = monitor.find_unrunnable_work()[0]
    assert "no key in" in stranded.problem
