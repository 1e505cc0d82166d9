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
_LOGGING_JOBS: Final = 15
_SECONDS_PER_FIGURE: Final = 1.0


def page(bench: Bench, name: str, token_count: int) -> float:
    """Return the median time of a page in milliseconds, after jobs have succeeded and failed."""
    stored = Job.objects.filter(wire_name=jobs.notify.wire_name, tags__tokens=f"n{token_count}")
    if not stored.exists():
        empty_tables(bench)
        calls = [(number, _make_tokens(number, token_count)) for number in range(_JOBS)]
        jobs.notify.options(tags={"tokens": f"n{token_count}"}).enqueue_many(calls)
        with bench.workers(1):
            _wait_for_jobs(bench)
    url = {
        "list": reverse("admin:backwave_job_changelist"),
        "job": reverse("admin:backwave_job_change", args=[stored.filter(state="succeeded")[0].pk]),
        "failures": reverse("admin:backwave_failuregroup_changelist"),
    }[name]
    client = Client()
    client.force_login(User.objects.get_or_create(is_staff=True, is_superuser=True)[0])
    took: list[float] = []
    while sum(took) < _SECONDS_PER_FIGURE:
        began = time.perf_counter()
        if (status := client.get(url).status_code) != HTTPStatus.OK:
            raise SystemExit(f"{url} has answered with {status}")
        took.append(time.perf_counter() - began)
    return 1000 * statistics.median(took)


def log_lines(bench: Bench, token_count: int) -> float:
    """Return the median time, in milliseconds, of jobs that log a line for each of many secrets."""
    empty_tables(bench)
    took: list[float] = []
    with bench.workers(1):
        while len(took) < _LOGGING_JOBS and sum(took) < _SECONDS_PER_FIGURE:
            jobs.log_each.enqueue(_make_tokens(len(took), token_count))
            _wait_for_jobs(bench)
            *_earlier, start, end = bench.ledger.entries()
            took.append(end.at - start.at)
    return 1000 * statistics.median(took)


def _make_tokens(job: int, count: int) -> list[str]:
    return [sha256(f"{job} {number}".encode()).hexdigest()[:24] for number in range(count)]


def _wait_for_jobs(bench: Bench) -> None:
    wait_until(lambda: not bench.contestant.unfinished(), seconds=bench.seconds, what="jobs")
