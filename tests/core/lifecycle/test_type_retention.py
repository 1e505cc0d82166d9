from datetime import timedelta

from backwave_django.core.lifecycle.retention import JobRetention, Retention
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
