from datetime import timedelta

import pytest

from backwave_django.core.lifecycle.attempt_counts import (
    DURATION_BUCKET_BOUNDS,
    AttemptCountAccumulator,
    estimate_percentile,
)
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from tests.support.builders import MINUTE, SECOND, T0


def count(*, waited=SECOND, ran=SECOND, at=T0):
    counts = AttemptCountAccumulator()
    add(counts, waited=waited, ran=ran, at=at)
    (found,) = counts.take()
    return found


def add(counts, *, waited=SECOND, ran=SECOND, at=T0):
    began = at - ran
    counts.add(
        "shop.pay",
        "mail",
        OutcomeKind.FAILED,
        due_at=began - waited,
        started_at=began,
        finished_at=at,
    )


def test_attempts_of_the_same_five_minutes_are_counted_together():
    assert count(at=T0 + 4 * MINUTE).key == count(at=T0).key
    assert count(at=T0 + 5 * MINUTE).key.period - count(at=T0).key.period == 5 * MINUTE


@pytest.mark.parametrize("step", range(len(DURATION_BUCKET_BOUNDS)))
def test_a_step_reaches_up_to_its_bound(step):
    bound = timedelta(seconds=DURATION_BUCKET_BOUNDS[step])
    found = count(waited=bound, ran=bound + timedelta(microseconds=1)).key
    assert (found.wait_step, found.run_step) == (step, step + 1)


def test_an_attempt_that_began_before_its_job_was_due_has_not_waited():
    assert count(waited=-SECOND).wait_seconds == 0


def test_numbers_and_seconds_add_up_also_with_what_did_not_arrive():
    counts = AttemptCountAccumulator()
    add(counts)
    taken = counts.take()
    assert counts.take() == []
    add(counts)
    counts.put_back(taken)
    ((_key, *sums),) = counts.take()
    assert sums == [2, 2.0, 2.0]


@pytest.mark.parametrize(
    ("steps", "share", "seconds"),
    [
        ({}, 0.5, None),
        ({4: 10}, 0.5, 0.65),  # between 0.3 and 1 s
        ({4: 10}, 1.0, 1.0),
        ({0: 2}, 0.5, 0.005),
        ({7: 50, 4: 50}, 0.5, 1.0),
        ({7: 50, 4: 50}, 0.95, 28.0),
        ({len(DURATION_BUCKET_BOUNDS): 3}, 0.5, DURATION_BUCKET_BOUNDS[-1]),
    ],
)
def test_percentiles_are_estimated_within_their_step(steps, share, seconds):
    assert estimate_percentile(steps, share) == pytest.approx(seconds)


def test_the_sum_of_a_step_narrows_its_estimate():
    step, last = DURATION_BUCKET_BOUNDS.index(3_600.0), len(DURATION_BUCKET_BOUNDS)
    assert estimate_percentile({step: 10}, 0.5, {step: 17_000}) == 1_700
    assert estimate_percentile({step: 10}, 1, {step: 17_000}) == 2_400
    assert (
        estimate_percentile({last: 2}, 0.5, {last: 6 * DURATION_BUCKET_BOUNDS[-1]})
        == 3 * DURATION_BUCKET_BOUNDS[-1]
    )
