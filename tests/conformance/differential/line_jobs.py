"""Builders for jobs that wait in line behind a unique key, and helpers that run them."""

from backwave_django.core.lifecycle.job import Debounce, IfDuplicate
from tests.conformance.summaries import numbers
from tests.support.builders import DAY, HOUR, T0, claim_request, new_job, succeeded

LATER = T0 + DAY


def job_in_line(number, key="account", **options):
    values = {"unique_key": key, "if_duplicate": IfDuplicate.WAIT, "payload": f"[{number}]"}
    return new_job(number, **values | options)


def debounced_job(number, quiet=HOUR, max_wait=None, **options):
    return job_in_line(number, debounce=Debounce(quiet, max_wait), due_at=None, **options)


def claim(store):
    return store.claim(claim_request("default", "mail"), now=LATER).jobs


def run_all_jobs(store):
    """Claim and complete all jobs. Return the job numbers of each claim."""
    batches = []
    while jobs := claim(store):
        batches.append(numbers(jobs))
        store.report([succeeded(job) for job in jobs], now=T0)
    return batches
