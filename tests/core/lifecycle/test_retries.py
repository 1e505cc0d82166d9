import copy
import pickle
from datetime import timedelta
from math import inf
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.retries import MAX_ATTEMPTS, Retry, RetryPolicies, plan_retry
from tests.support.builders import HOUR, MINUTE, SECOND, T0, uid
from tests.support.core.drivers import job

JOB = uid(1)


def policies() -> st.SearchStrategy[Retry]:
    """Any policy that is valid."""
    return st.builds(
        lambda maximum, initial, multiplier, more, jitter: Retry(
            max_attempts=maximum,
            initial=initial,
            multiplier=multiplier,
            maximum=initial + more,
            jitter=jitter,
        ),
        st.integers(1, MAX_ATTEMPTS),
        st.timedeltas(timedelta(0), timedelta(days=30)),
        st.floats(1, 1000),
        st.timedeltas(timedelta(0), timedelta(days=365)),
        st.floats(0, 1),
    )


def test_numbers_of_a_job_go_before_those_of_its_type():
    table = RetryPolicies(default=Retry(max_attempts=2), own={"shop.pay": Retry(max_attempts=3)})
    own = Retry(max_attempts=4, jitter=0.0)
    assert table.policy_for("shop.pay", own_retry=own.encode()) == own
    assert table.policy_for("shop.pay", own_retry=own.encode(), own_attempts=5).max_attempts == 5
    assert table.policy_for("shop.pay", own_attempts=5) == Retry(max_attempts=5)


def plain(**options):
    values: dict[str, Any] = {"initial": 10 * SECOND, "multiplier": 3.0, "jitter": 0.0}
    return Retry(**(values | options))


def test_waits_grow_by_the_multiplier_up_to_the_maximum():
    waits = [plain().delay(job_id=JOB, attempt=attempt) for attempt in range(1, 9)]
    assert waits == [
        *(SECOND * seconds for seconds in (10, 30, 90, 270, 810, 2430)),
        HOUR,
        HOUR,
    ]


def test_very_late_attempt_waits_for_the_maximum():
    assert plain().delay(job_id=JOB, attempt=30_000) == HOUR


@pytest.mark.parametrize(("multiplier", "attempt"), [(1.125, 274), (1.1, 31_999), (1e300, 7)])
def test_power_that_no_number_holds_is_a_wait_for_the_maximum(multiplier, attempt):
    assert plain(multiplier=multiplier).delay(job_id=JOB, attempt=attempt) == HOUR


def test_multiplier_of_one_always_waits_equally_long():
    policy = plain(multiplier=1.0)
    assert {policy.delay(job_id=JOB, attempt=n) for n in (1, 2, 500, 5_000)} == {10 * SECOND}


def test_initial_of_zero_never_waits():
    policy = plain(initial=timedelta(0))
    assert [policy.delay(job_id=JOB, attempt=n) for n in (1, 7)] == [timedelta(0)] * 2


@given(policies(), st.uuids(), st.integers(1, MAX_ATTEMPTS))
def test_wait_is_never_negative_and_never_past_the_maximum(policy, job_id, attempt):
    assert timedelta(0) <= policy.delay(job_id=job_id, attempt=attempt) <= policy.maximum


@given(st.uuids(), st.integers(1, 7))
def test_jitter_moves_a_wait_by_at_most_its_share(job_id, attempt):
    policy = Retry(initial=10 * SECOND, multiplier=1.0, maximum=HOUR, jitter=0.1)
    assert 9 * SECOND <= policy.delay(job_id=job_id, attempt=attempt) <= 11 * SECOND


@given(policies(), st.uuids(), st.integers(1, 100))
def test_same_job_and_attempt_always_wait_equally_long(policy, job_id, attempt):
    first = policy.delay(job_id=job_id, attempt=attempt)
    assert policy.delay(job_id=job_id, attempt=attempt) == first


def test_jobs_that_failed_together_come_back_spread_out():
    policy = Retry(initial=MINUTE, jitter=0.5)
    waits = {policy.delay(job_id=uid(number), attempt=1) for number in range(50)}
    assert len(waits) > 40


def test_jobs_that_wait_as_long_as_any_come_back_spread_out_as_well():
    policy = Retry(initial=MINUTE, maximum=11 * MINUTE, jitter=0.1)
    waits = {policy.delay(job_id=uid(number), attempt=20) for number in range(50)}
    assert len(waits) > 40
    assert 9 * MINUTE <= min(waits) < 9.2 * MINUTE
    assert 10.8 * MINUTE < max(waits) <= 11 * MINUTE


@given(policies())
def test_policy_survives_its_journey_through_a_lease_row(policy):
    text = policy.encode()
    assert (Retry.decode(text), len(text) <= 120) == (policy, True)


@pytest.mark.parametrize("text", ["", "1;2;3", "a;b;c;d;e", "0;1.0;1.0;1.0;0.0", "8;1e999;3;4;0"])
def test_text_that_is_no_policy_means_the_policy_that_would_hold_otherwise(text):
    own = Retry(max_attempts=3)
    assert Retry.decode(text) == Retry()
    assert RetryPolicies(own={"shop.pack": own}).policy_for("shop.pack", own_retry=text) == own


def test_newer_release_may_add_numbers_to_a_policy():
    assert Retry.decode("3;1.0;2.0;60.0;0.0;;more") == Retry.decode("3;1.0;2.0;60.0;0.0")


@pytest.mark.parametrize("attempts", [-1, 0, 32_001])
def test_number_of_attempts_that_cannot_be_is_passed_over(attempts):
    assert RetryPolicies().policy_for("shop.pack", own_attempts=attempts) == Retry()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("max_attempts", 0),
        ("max_attempts", MAX_ATTEMPTS + 1),
        ("initial", -SECOND),
        ("multiplier", 0.5),
        ("multiplier", inf),
        ("maximum", SECOND),
        ("jitter", -0.1),
        ("jitter", 1.1),
    ],
)
def test_number_that_cannot_be_is_refused_by_name(name, value):
    with pytest.raises(ValueError, match=f"^{name}="):
        Retry(**{name: value})


@pytest.mark.parametrize("value", [True, 2.0, "three", None])
def test_attempts_that_are_no_whole_number_are_refused(value):
    with pytest.raises(InvalidOption, match=r"^max_attempts="):
        Retry(max_attempts=value)


def test_failed_attempt_is_tried_again_after_its_wait():
    policy = plain(max_attempts=3)
    jobs = [job(1, spent=spent)._replace(retry=policy.encode()) for spent in range(4)]
    assert [plan_retry(each, started_at=T0, failed_at=T0).due_at(T0) for each in jobs] == [
        T0 + 10 * SECOND,
        T0 + 30 * SECOND,
        None,
        None,
    ]


def test_table_prefers_the_policy_of_the_type():
    own, default = Retry(max_attempts=1), Retry(max_attempts=2)
    table = RetryPolicies(default=default, own={"shop.pack": own})
    assert (table.policy_for("shop.pack"), table.policy_for("shop.ship")) == (own, default)


def test_wrong_type_is_a_type_error_too():
    with pytest.raises(TypeError, match="max_attempts='three'"):
        Retry(max_attempts="three")


def test_age_lifts_only_the_default_number_of_attempts():
    policies = Retry(), Retry(max_age="3 days"), Retry(8, max_age=60), Retry(max_age="none")
    assert [each.max_attempts for each in policies] == [8, MAX_ATTEMPTS, 8, 8]
    assert tuple(Retry.decode(each.encode()) for each in policies) == policies


@pytest.mark.parametrize("value", [0, -1, "soon", True, float("inf")])
def test_invalid_age_is_refused(value):
    with pytest.raises(InvalidOption, match=r"^max_age="):
        Retry(max_age=value)


@pytest.mark.parametrize(
    ("fields", "failed_after", "retry_after", "delay", "since"),
    [
        ({"spent": 1}, 20, None, 30, 0),
        ({"spent": 1}, 45, None, 15, 0),
        ({"spent": 1}, 60, None, None, 0),
        ({"spent": 1}, 45, 15, 15, 0),
        ({"spent": 1}, 45, 16, None, 0),
        ({"spent": 0}, 60, None, 5, 5),
        ({"spent": 0, "has_progressed": True}, 600, None, 10, 600),
    ],
)
def test_retry_must_fit_into_the_age(fields, failed_after, retry_after, delay, since):
    failed = job(1)._replace(retry=plain(max_age=60).encode(), retrying_since=T0, **fields)
    plan = plan_retry(
        failed,
        started_at=T0 + 5 * SECOND,
        failed_at=T0 + failed_after * SECOND,
        retry_after=retry_after and retry_after * SECOND,
    )
    assert plan == (delay and delay * SECOND, T0 + since * SECOND, T0 + (since + 60) * SECOND)


def test_retry_names_its_option_and_can_be_copied():
    with pytest.raises(TypeError, match="max=3: is not an option; pass max_attempts="):
        Retry(max=3)
    policy = Retry(3, jitter=0)
    assert copy.deepcopy(policy) == pickle.loads(pickle.dumps(policy)) == policy  # noqa: S301 - our own
