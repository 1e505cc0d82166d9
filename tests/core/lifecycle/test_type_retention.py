from datetime import timedelta

from backwave_django.core.lifecycle.retention import JobRetention, MinimumPeriod, Retention
from backwave_django.core.lifecycle.type_retention import build_job_periods

DAY = timedelta(days=1)
DECLARED = {
    "forever": {"expired": None},
    "longer": {"succeeded": 8 * DAY},
    "same": {"succeeded": 7 * DAY},
    "shorter": {"succeeded": DAY},
    "without": {},
}


def list_kept_longer(settings):
    return build_job_periods(settings, (), DECLARED).list_types_kept_longer()


def test_types_are_kept_longer_than_the_project_says():
    assert list_kept_longer(Retention()) == ["forever", "longer"]
    assert list_kept_longer(Retention.from_shorthand(None)) == []


def test_one_group_with_a_shorter_period_is_enough():
    settings = Retention().with_group_overrides([(["mail"], JobRetention(succeeded=DAY))])
    assert list_kept_longer(settings) == ["forever", "longer", "same"]


def test_minimum_gives_way_to_a_longer_period_of_the_group():
    settings = Retention().with_group_overrides([(["books"], JobRetention(succeeded=99 * DAY))])
    periods = build_job_periods(settings, (), {"bill": {"succeeded": MinimumPeriod(30 * DAY)}})
    assert periods.get_period("succeeded", queue="default", wire_name="bill") == 30 * DAY
    assert periods.get_period("succeeded", queue="books", wire_name="bill") == 99 * DAY
    assert str(MinimumPeriod(30 * DAY)) == "at least 30 days"
