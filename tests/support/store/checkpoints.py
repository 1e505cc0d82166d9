"""Saving the checkpoints of a leased job."""

from contextlib import suppress
from typing import Any

from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.checkpoints import (
    Checkpoint,
)
from backwave_django.core.lifecycle.job import LeasedJob
from tests.conformance.subjects import Subject
from tests.support.builders import (
    MINUTE,
    SECOND,
    T0,
    claim_request,
    new_job,
)

NOW = T0 + SECOND


class Undone(Exception):
    """The worker's reason to roll back."""


def leased(store: Store, **options: Any) -> LeasedJob:
    """Job 1, and the lease on it."""
    store.enqueue([new_job(1, **options)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    return job


def save(
    subject: Subject, job: LeasedJob, value: str, *, saves: int = 0, name: str = "", **how: Any
) -> bool:
    """Save a value and commit, if the store lets us."""
    known = Checkpoint(name, value, 1, saves)
    options = {"failure_counts": None, "max_wait": MINUTE, "now": NOW} | how
    answer = False
    with suppress(Undone), subject.transaction():
        answer = subject.store.save_checkpoint(known, lease_id=job.lease_id, **options)
        if not answer:
            raise Undone
    return answer
