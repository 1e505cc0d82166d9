"""Each misuse of ``each`` is refused with its cure."""

from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group, User
from django.db.models import F, Max

import backwave_django as backwave
from backwave_django.checks.row_schedules import check_row_schedules
from backwave_django.jobs.each import querysets
from backwave_django.jobs.schedules import schedules
from tests.support.rows import Visit, active

AT = {"each": active, "at": "starts_at", "within": "1 day"}


@pytest.mark.parametrize(
    ("options", "cure"),
    [
        ({"every": 60, "each": Visit.objects.all()}, "each=lambda"),
        ({"every": 60, "each": Visit.objects}, "each=lambda"),
        ({"every": 60, "each": Visit}, "each=lambda"),
        ({"every": 60, "each": lambda _a, _b: None}, "only the time"),
        ({"every": 60, "spread": 30}, "pass each="),
        ({"cron": "0 9 * * *", "timezone": F("zone")}, "pass each="),
        ({"every": 60, "each": active, "before": 60}, "pass at="),
        ({"every": 60, "each": active, "fields": "step"}, "list of names"),
        ({"every": 3600, "each": active, "timezone": F("zone")}, "use a cron expression"),
        ({"each": active}, "pass a cron expression"),
        ({"each": active, "at": "starts_at"}, 'within="1 day"'),
        (AT | {"within": 119}, "shorter every="),
        (AT | {"within": None, "before": "1 hour", "every": "1 hour"}, "make it longer"),
        (AT | {"before": 60, "after": 60}, "pass one"),
        (AT | {"after": 0}, "leave it out"),
        (AT | {"at": "09:00"}, "use cron"),
        (AT | {"cron": "0 9 * * *"}, "shift a date"),
        (AT | {"catch_up": "skip"}, "within="),
        (AT | {"no_overlap": True}, "Limit"),
        (AT | {"each": lambda _time: active()}, "remove the parameter"),
    ],
)
def test_declaration_is_refused(note, options, cure, django_assert_num_queries):
    with django_assert_num_queries(0), pytest.raises(backwave.InvalidOption, match=cure):
        backwave.schedule(**options)(note)


def test_job_type_with_a_unique_key_is_refused(own_schedules):
    job = backwave.job("rows.unique", unique="one", if_duplicate="allow")(lambda _visit_id: None)
    with pytest.raises(backwave.InvalidOption, match="schedule a small job"):
        backwave.schedule(**AT)(job)


def test_job_must_take_the_fields(note):
    backwave.schedule(fields=["step"], **AT)(note)
    with pytest.raises(backwave.WrongArguments, match="fields= by name"):
        schedules.specs()


@pytest.mark.parametrize(
    ("options", "cure"),
    [
        ({"each": lambda: active()[:5]}, "use filter"),
        ({"each": lambda: active().union(active())}, "with |"),
        ({"each": lambda: active().select_for_update()}, "lock in the job"),
        ({"each": lambda: [1, 2]}, "must return a queryset"),
        ({"at": "changed_at"}, "a field that you set"),
        ({"at": "step"}, "DateTimeField"),
        ({"at": "start"}, "starts_at"),
        ({"fields": ["steps"]}, "must name a field"),
        ({"timezone": F("zone")}, "only_during"),
        ({"each": Group.objects.all, "at": "user__last_login"}, "Min()"),
        ({"each": lambda: Group.objects.annotate(at=F("user__last_login")), "at": "at"}, "Min()"),
    ],
)
def test_check_refuses_the_queryset(note, options, cure):
    backwave.schedule(**AT | options)(note)
    (error,) = check_row_schedules()
    assert error.is_serious()
    assert cure in error.msg


@pytest.mark.parametrize(
    ("options", "ids"),
    [
        ({}, []),
        ({"at": "day"}, ["backwave.W084"]),
        ({"each": User.objects.all, "at": "last_login"}, ["backwave.W084"]),
        ({"each": lambda: Group.objects.annotate(at=Max("user__last_login")), "at": "at"}, []),
        ({"each": Visit.objects.get}, []),
    ],
)
def test_check_warns_of_a_missing_index_and_skips_what_raises(note, options, ids):
    backwave.schedule(**AT | options)(note)
    assert [message.id for message in check_row_schedules()] == ids


def test_model_of_tenants_is_refused_but_the_tenants_are_not(note, monkeypatch, settings):
    tenants = SimpleNamespace(is_per_tenant_model=lambda label: label == "rows.visit")
    monkeypatch.setattr(querysets, "import_tenants_module", lambda: tenants)
    backwave.schedule(**AT)(note)
    (error,) = check_row_schedules()
    assert "follow the tenants themselves" in error.msg
    settings.TENANT_MODEL = "rows.Visit"
    assert not list(check_row_schedules())
