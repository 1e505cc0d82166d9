import pytest

from backwave_django.core.lifecycle.shutdowns import StrandedJob, may_take_over
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable
from backwave_django.core.limits.rates import Rate


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({}, False),
        ({"customer:*": LimitSpec(1)}, False),
        ({"customer:*": LimitSpec(rate=Rate.parse("5/second"))}, True),
    ],
)
def test_keyed_job_is_taken_over_only_if_it_is_known_to_have_just_a_rate(limits, expected):
    job = StrandedJob("default", "customer:7", at_most_once=False, runs_alone=False)
    declared = DeclaredLimits(LimitTable(limits))
    assert may_take_over(job, chosen=LimitTable(), declared=declared) is expected
