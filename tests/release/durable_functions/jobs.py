"""The jobs that run generated programs."""

import json
import os
from pathlib import Path

from asgiref.sync import sync_to_async
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.payload.codec import decode_call
from backwave_django.models import Job
from tests.release.durable_functions.namespace import load_program, rows_at

ONCE = backwave.Retry(max_attempts=1)
#: With real pumps, each job appends its effects to a file in this folder.
FOLDER_VARIABLE = "WAITS_FOLDER"
#: In a harness, they are kept here, with their times.
effects = []
#: A harness sets this, because async code cannot ask the database for the time.
clock = []


@backwave.job("waits.part", queue="parts", retry=ONCE)
def part(fails):
    is_requeued = backwave.current().lease_token > 1 and FOLDER_VARIABLE not in os.environ
    if fails and not is_requeued:
        raise backwave.GiveUp
    return "made"


@backwave.job("waits.row", queue="parts")
def row(job_id, name):
    """Stand for a row that an atomic step writes."""


def list_rows(handle):
    jobs = Job.objects.filter(wire_name="waits.row", payload__contains=str(handle.id))
    return sorted(decode_call(job.payload)[1]["name"] for job in jobs)


def load_program_function(source, began):
    job_id, now = backwave.current().job_id, clock[0] if clock else timezone.now

    def record(effect):
        if FOLDER_VARIABLE not in os.environ:
            effects.append(((now() - began).total_seconds(), effect))
            return
        with Path(os.environ[FOLDER_VARIABLE], str(job_id)).open("a") as file:
            file.write(json.dumps(effect) + "\n")

    return load_program(
        source,
        record=record,
        store=lambda name: row.enqueue(str(job_id), name),
        began=began,
        now=now,
        calls=lambda parts: [part.options(delay=delay).s(fails) for delay, fails in parts],
        in_thread=lambda call, *args: sync_to_async(call)(*args),
        rows=lambda: rows_at((now() - began).total_seconds() if clock else 0),
    )


@backwave.job("waits.sync", retry=ONCE)
def run_sync(source, began):
    return load_program_function(source, began)(backwave.current())


@backwave.job("waits.async", retry=ONCE)
async def run_async(source, began):
    return await load_program_function(source, began)(backwave.current())


def enqueue(program, began):
    job = run_async if program.is_async else run_sync
    return job.enqueue(program.source(is_async=program.is_async), began)
