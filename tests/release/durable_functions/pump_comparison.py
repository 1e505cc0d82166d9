"""Runs programs on real pumps that are killed meanwhile, and compares with reference runs."""

import json
import os
import subprocess
import sys
import threading
from collections import Counter
from operator import itemgetter
from pathlib import Path

from django.utils import timezone

from backwave_django.models import Job, Outcome
from tests.release.durable_functions import jobs
from tests.release.durable_functions.harness_comparison import describe_failure
from tests.release.durable_functions.programs import generate
from tests.release.durable_functions.reference import run_reference
from tests.support.waiting import until


def start_pumps(folder):
    environ = os.environ | {jobs.FOLDER_VARIABLE: str(folder)}
    with Path(folder, "log").open("a") as log:
        command = [sys.executable, "-m", "django", "runpumps"]
        return subprocess.Popen(command, env=environ, stdout=log, stderr=log)


def compare_on_pumps(seeds, folder, *, kills):
    """Run all programs at the same time. Return how many were the same, and how many refused."""
    programs = [generate(seed, is_timeless=True) for seed in seeds]
    began, pumps = timezone.now(), start_pumps(folder)
    handles = [jobs.enqueue(program, began) for program in programs]
    script = [
        (at, handle, name, value)
        for program, handle in zip(programs, handles, strict=True)
        for at, name, value in program.events
    ]
    script += [(3 * number, None, None, None) for number in range(1, kills + 1)]
    try:
        for at, handle, name, value in sorted(script, key=itemgetter(0)):
            threading.Event().wait(max(at - (timezone.now() - began).total_seconds(), 0))
            if handle is not None:
                handle.send(name, value)
            else:
                pumps.kill()
                pumps.wait()
                pumps = start_pumps(folder)
        unfinished = Job.objects.filter(pk__in=[handle.id for handle in handles], terminal_at=None)
        until(lambda: not unfinished.exists(), seconds=300)
    finally:
        pumps.terminate()
        pumps.wait()
    return Counter(
        compare_finished_job(*each, folder) for each in zip(programs, handles, strict=True)
    )


def compare_finished_job(program, handle, folder):
    expected, outcomes = (
        run_reference(program, is_timeless=True),
        Outcome.objects.filter(job_id=handle.id),
    )
    error = (
        outcomes.exclude(kind="lapsed")
        .exclude(message=None)
        .values_list("error_class", "message")
        .last()
    )
    if program.may_be_refused and error and error[0].endswith("CannotReplay"):
        return "refused"
    assert handle.refresh().output == expected.seen, describe_failure(
        program, error, handle.output, expected.seen
    )
    rows = jobs.list_rows(handle)  # No kill may repeat these.
    assert rows == sorted(expected.rows), describe_failure(program, rows, expected.rows)
    lines = Path(folder, str(handle.id)).read_text().splitlines()
    expected_effects = [json.dumps(effect) for _at, effect in expected.effects]
    # A kill may repeat the calls that were running. A chunk here is only such a call.
    effects = list(dict.fromkeys(lines)) if outcomes.filter(kind="lapsed").exists() else lines
    ordered = sorted if program.is_async else list
    assert ordered(effects) == ordered(expected_effects), describe_failure(
        program, effects, expected_effects
    )
    return "same"
