"""A stack sample as a traceback."""

from datetime import datetime

from backwave_django.core.lifecycle.outcomes import Failure
from backwave_django.core.lifecycle.stacks import StackSample, add_stack

SAMPLE = StackSample("  frames\n", datetime.fromisoformat("2040-01-01T13:00:05+01:00"))
LOST = Failure("JobLost", "it ended", fingerprint="lost")


def test_sample_is_marked_with_its_time_and_leaves_the_fingerprint():
    heading = "Stack sampled at 2040-01-01 12:00:05 UTC (most recent call last):"
    expected = LOST._replace(traceback=f"{heading}\n  frames\nJobLost: it ended\n")
    assert add_stack(LOST, SAMPLE) == expected


def test_real_traceback_is_kept():
    assert add_stack(LOST._replace(traceback="real"), SAMPLE).traceback == "real"
