from datetime import timedelta

import pytest
from django.core.checks import run_checks

import backwave_django as backwave


def notes(name, *, deploy=True):
    found = run_checks(tags=["backwave"], include_deployment_checks=deploy)
    return [(each.id, each.is_serious()) for each in found if repr(name) in each.msg]


@pytest.mark.parametrize(
    ("options", "is_reported"),
    [
        ({"cron": "0 2 * * *", "timezone": "Europe/Zurich"}, True),
        ({"cron": "0 0 * * *", "timezone": "Pacific/Auckland"}, True),
        ({"cron": "0 9,17 * * 1"}, True),
        ({"cron": "0 0 29 2 *"}, True),
        ({"every": timedelta(days=1)}, True),
        ({"every": timedelta(weeks=2), "start_at": "2040-01-06 09:00"}, True),
        ({"cron": "0 2,14 * * *"}, False),
        ({"cron": "* * * * *", "start_at": "2040-01-01"}, False),
        ({"every": timedelta(hours=23)}, False),
        ({"cron": "0 2 * * *", "catch_up": "skip"}, False),
        ({"cron": "0 2 * * *", "catch_up": "coalesce"}, False),
    ],
    ids=str,
)
def test_deploy_check_reports_a_rare_schedule_without_catch_up(options, is_reported):
    job = backwave.schedule(**options)(backwave.job("checks.report")(lambda: None))
    backwave.add_schedule("added", job=job, **options)
    expected = [("backwave.I003", False)] * is_reported
    assert (notes("checks.report"), notes("added")) == (expected, expected)
    assert notes("added", deploy=False) == []
