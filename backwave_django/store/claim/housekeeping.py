"""Measures the time that one claim spends on housekeeping; see ``core.housekeeping``.

A busy pump rests in proportion to the measured time, so that this work delays few jobs.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta

from msgspec import Struct

from backwave_django.core.housekeeping import Housekeeping


class HousekeepingMeter(Struct):
    """How much housekeeping a claim may do, and how long it ``took``, or ``None`` if none ran."""

    allowance: Housekeeping
    took: timedelta | None = None

    @property
    def may_work(self) -> bool:
        """Whether the claim may begin another batch."""
        # A brief allowance covers one batch, and ``took`` is ``None`` until that batch has run.
        is_turn_unused = self.allowance is Housekeeping.BRIEF and self.took is None
        return is_turn_unused or self.allowance is Housekeeping.FULL

    @contextmanager
    def measure(self, *, weight: int = 1) -> Iterator[None]:
        """Add the duration of a block, ``weight`` times."""
        began = time.perf_counter()
        yield
        took = timedelta(seconds=time.perf_counter() - began)
        self.took = weight * took + (self.took or timedelta(0))
