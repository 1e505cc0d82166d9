"""Threads take turns faster while an attempt waits for a permit, and only then."""

import asyncio
import sys

import pytest

from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.pumps.attempts.permits import CallPermit
from backwave_django.pumps.clock import SystemClock


@pytest.mark.parametrize("is_async", [False, True])
def test_switch_interval_is_short_until_the_last_attempt_has_its_answer(is_async):
    usual, seen = sys.getswitchinterval(), []

    def refuse_after_another_attempt(answer):
        CallPermit(lambda other: other.set_result(None), AttemptSignals()).fetch()
        seen.append(sys.getswitchinterval())
        answer.set_result(None)

    permit, clock = CallPermit(refuse_after_another_attempt, AttemptSignals()), SystemClock()
    assert not (asyncio.run(permit.await_(clock)) if is_async else permit.wait(clock))
    assert seen[0] < usual / 5
    assert sys.getswitchinterval() == usual
