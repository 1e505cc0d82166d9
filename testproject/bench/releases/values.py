"""What jobs with many secret values cost the admin's pages, and their own log lines."""

import statistics
import time
from hashlib import sha256
from http import HTTPStatus
from typing import Final

from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse

from backwave_django.models import Job
from testproject.bench.releases import jobs
from testproject.bench.releases.pace import empty_tables
from testproject.bench.workers import wait_until
from testproject.bench.workloads import Bench

_JOBS: Final = 40
_SECONDS_PER_PAGE: Final = 1.0


def page(bench: Bench, name: str, token_count: int) -> float:
    """Return the median time of a page in milliseconds, after jobs have succeeded and failed."""
    stored = Job.objects.filter(wire_name=jobs.notify.wire_name, tags__tokens=f"n{token_count}")
    if not stored.exists():
        empty_tables(bench)
        calls = [(number, _make_tokens(number, token_count)) for number in range(_JOBS)]
        jobs.notify.options(tags={"tokens": f"n{token_count}"}).enqueue_many(calls)
        _run_all_jobs(bench)
    url = {
        "list": reverse("admin:backwave_job_changelist"),
        "job": reverse("admin:backwave_job_change", args=[stored.filter(state="succeeded")[0].pk]),
        "failures": reverse("admin:backwave_failuregroup_changelist"),
    }[name]
    client = Client()
    client.force_login(User.objects.get_or_create(is_staff=True, is_superuser=True)[0])
    took: list[float] = []
    while sum(took) < _SECONDS_PER_PAGE:
        began = time.perf_counter()
        if (status := client.get(url).status_code) != HTTPStatus.OK:
            raise SystemExit(f"{url} has answered with {status}")
        took.append(time.perf_counter() - began)
    return 1000 * statistics.median(took)


def log_lines(bench: Bench, token_count: int) -> float:
    """Return the milliseconds of a job that logs a line for each item of a secret list."""
    empty_tables(bench)
    jobs.log_each.enqueue(_make_tokens(0, token_count))
    _run_all_jobs(bench)
    start, end = bench.ledger.entries()
    return 1000 * (end.at - start.at)


def _make_tokens(job: int, count: int) -> list[str]:
    return [sha256(f"{job} {number}".encode()).hexdigest()[:24] for number in range(count)]


def _run_all_jobs(bench: Bench) -> None:
    with bench.workers(1):
        wait_until(lambda: not bench.contestant.unfinished(), seconds=bench.seconds, what="jobs")
