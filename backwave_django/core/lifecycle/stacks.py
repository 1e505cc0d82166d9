"""Stack samples, and how one becomes the traceback of a failure that raised nothing."""

from datetime import UTC, datetime
from typing import NamedTuple

from backwave_django.core.lifecycle.outcomes import Failure


class StackSample(NamedTuple):
    """Where an attempt was at some time, as the frames of a traceback."""

    frames: str
    taken_at: datetime
    is_at_timeout: bool = False

    def format(self) -> str:
        """Return the frames under a heading that says when they were sampled."""
        when = f"sampled at {self.taken_at.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"
        heading = f"Stack {'at the timeout' if self.is_at_timeout else when}"
        return f"{heading} (most recent call last):\n{self.frames}"


def add_stack(failure: Failure, sample: StackSample | None) -> Failure:
    """Return ``failure`` with the sample as its traceback, unless it has a real one.

    Samples differ, so the fingerprint stays as it is.
    """
    if sample is None or failure.traceback:
        return failure
    return failure._replace(
        traceback=f"{sample.format()}{failure.error_class}: {failure.message}\n"
    )
