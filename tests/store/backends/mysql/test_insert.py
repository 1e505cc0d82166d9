"""Batches of new jobs, whose statements have each shared value once."""

from datetime import timedelta

import pytest
from django.db import connection

from backwave_django.core.errors import StoreBroken
from backwave_django.models import Job
from backwave_django.store import default_store
from tests.support.builders import T0, new_job

pytestmark = [pytest.mark.database("mysql"), pytest.mark.django_db(transaction=True)]


def test_driver_gets_only_the_values_in_which_jobs_differ():
    sent = []

    def collect(execute, text, values, many, context):
        if text.startswith("INSERT"):
            for row in values if many else [values]:
                sent.extend(row.values())
        return execute(text, values, many, context)

    jobs = [new_job(number, payload=f"[{number}]") for number in range(1, 1_001)]
    with connection.execute_wrapper(collect):
        default_store().enqueue(jobs)
    assert Job.objects.count() == len(jobs)
    assert len(sent) < 2.1 * len(jobs)  # an ID and a payload each


def test_each_job_keeps_its_own_values():
    # The first statements have no share, and the last has one for only some of its jobs.
    jobs = [
        new_job(
            number,
            payload=f'"{number} \' \\\\ %(id)s {{job}} 😀"',
            queue="a" if number < 300 else "b",
            share="tenant" if number > 590 else "",
            deadline=T0 + timedelta(microseconds=number) if number % 2 else None,
        )
        for number in range(1, 601)
    ]
    default_store().enqueue(jobs)
    fields = ("id", "payload", "queue", "share", "deadline")
    assert set(Job.objects.values_list(*fields)) == {
        tuple(getattr(job, name) for name in fields) for job in jobs
    }


def test_error_in_the_last_statement_undoes_the_whole_batch():
    default_store().enqueue([new_job(600)])
    with pytest.raises(StoreBroken, match="Duplicate entry"):
        default_store().enqueue([new_job(number) for number in range(1, 601)])
    assert Job.objects.count() == 1
