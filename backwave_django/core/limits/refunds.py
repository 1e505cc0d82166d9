"""Refunds, which take a job off its rates if it is released before its function is called.

A claim *charges* each job to the buckets of its rates, and a *refund* takes such a charge back.
Without refunds, a shutdown just after a claim could use up a rate per day without a single call.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import NamedTuple

from backwave_django.core.limits import buckets
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.rates import Rate


class Charge(NamedTuple):
    """One start that the bucket of ``limit_key`` has counted ``at`` a time, under ``rate``."""

    limit_key: str
    rate: Rate
    at: datetime
    #: A strict rate has two buckets: one counts claims, the other the calls of job functions.
    #: This is true for a start in the second.
    is_call: bool = False

    @property
    def bucket_key(self) -> str:
        """The key of the bucket that has counted the start."""
        return buckets.call_bucket_key(self.limit_key) if self.is_call else self.limit_key


def refund_charges(
    charges: Iterable[Charge], stored: Mapping[str, RateBucket], *, now: datetime
) -> dict[str, RateBucket]:
    """Take ``charges`` out of the ``stored`` buckets, which are locked. Return the changed ones."""
    changed: dict[str, RateBucket] = {}
    for charge in charges:
        key = charge.bucket_key
        rate = charge.rate
        bucket = changed.get(key) or stored.get(key)
        # A bucket that was converted to another rate since no longer has this start.
        if bucket and (bucket.rate == str(rate) or (bucket.starts and rate.strict)):
            changed[key] = buckets.refund_token(rate, bucket, claimed_at=charge.at, now=now)
    return changed
