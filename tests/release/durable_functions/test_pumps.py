"""Durable functions on real pumps."""

import subprocess
import sys
import threading
from contextlib import suppress

import pytest
from asgiref.sync import sync_to_async
from django.core.management import call_command
from django.db import DatabaseError, connection

import backwave_django as backwave
from tests.release.durable_functions.conftest import ctx
from tests.support.pumps.attempts import call_on_new_thread, temporary_job_type
from tests.support.waiting import until

CUT = {
    "postgresql": "SELECT pg_terminate_backend(pg_backend_pid())",
    "mysql": "KILL CONNECTION_ID()",
}


@pytest.mark.long
def test_generated_programs_survive_a_kill(child_environ):
    command = [
        sys.executable,
        "-m",
        "tests.release.durable_functions",
        "--pumps",
        "--programs=12",
        "--kills=1",
    ]
    done = subprocess.run(command, env=child_environ, capture_output=True, text=True, check=False)
    assert (done.returncode, "'same': 1" in done.stdout) == (0, True), done.stdout + done.stderr


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("is_async", [False, True])
def test_answer_outlasts_the_connection_that_was_cut_during_its_call(is_async):
    paid = []

    def pay():
        paid.append(1)
        with suppress(DatabaseError), connection.cursor() as cursor:
            cursor.execute(CUT[connection.vendor])
        return "receipt"

    def body():
        return ctx().remember("charge", pay)

    async def abody():
        return await ctx().aremember("charge", sync_to_async(pay))

    with temporary_job_type(
        abody if is_async else body, retry=backwave.Retry(max_attempts=1)
    ) as job:
        handle = job.enqueue()
        call_command("runpumps", "--drain")
    assert (handle.refresh().state, handle.output, paid) == ("succeeded", "receipt", [1])


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_answer_after_the_timeout_is_kept_or_named(is_overtaken, caplog, settings):
    # The attempt keeps its lease for this long after its timeout.
    settings.BACKWAVE = {"GROUPS": {"default": {"LEASE_DURATION": 3, "HEARTBEAT_INTERVAL": 0.5}}}
    paid, ended = [], threading.Event()

    def outlast_the_attempt(job):
        until(lambda: job.refresh().state == "dead_lettered")
        if is_overtaken:
            job.requeue(actor="ada")
            until(lambda: job.refresh().state == "succeeded")
        connection.close()

    def pay(job):
        paid.append(1)
        if len(paid) == 1:
            # The timeout would interrupt a query on the attempt's own connection.
            call_on_new_thread(lambda: outlast_the_attempt(job))
        return len(paid)

    def body():
        try:
            return ctx().remember("charge", pay, backwave.JobHandle(ctx().job_id))
        finally:
            if ctx().lease_token == 1:
                ended.set()

    with temporary_job_type(body, retry=backwave.Retry(max_attempts=1)) as job:
        handle = job.options(timeout=1).enqueue()
        with temporary_job_type(lambda: ended.wait(60)) as keeps_the_pump_running:
            keeps_the_pump_running.enqueue()
            call_command("runpumps", "--drain")
        handle.requeue(actor="ada")
        call_command("runpumps", "--drain")
    assert (handle.refresh().state, handle.output) == ("succeeded", 1 + is_overtaken)
    assert ("step 'charge' outlasted its attempt" in caplog.text) == is_overtaken
