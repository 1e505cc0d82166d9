"""A function that must stop does so only after the last report on a request."""

import pytest

from backwave_django.jobs.runtime.report_bursts import ReportBursts

REQUEST, NO_PAUSE = 0.3, 0.001


@pytest.mark.parametrize(
    ("reports", "complete"),
    [
        ([(REQUEST, 1)] * 3, [1, 2]),
        ([(REQUEST, 20)] * 3, [1, 2]),
        ([(REQUEST, 1), (NO_PAUSE, 1), (NO_PAUSE, 1)] * 3, [5, 8]),
        ([(REQUEST, 50), (REQUEST, 48), (NO_PAUSE, 1), (NO_PAUSE, 1)], [3]),
        ([(REQUEST, 1)] + [(NO_PAUSE, 1)] * 49, []),
        ([(0.015, 1)] * 36, [34, 35]),
    ],
    ids=["item", "items", "loop", "done and fail", "one request", "quick requests"],
)
def test_burst_is_complete_at_the_last_report_on_a_request(reports, complete):
    bursts, now, found = ReportBursts(), 0, []
    for index, (pause, count) in enumerate(reports):
        now += pause
        bursts.add(count, now=now)
        if bursts.is_complete:
            found.append(index)
    assert found == complete
