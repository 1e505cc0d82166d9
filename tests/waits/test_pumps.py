"""Durable functions on real pumps."""

import subprocess
import sys
from contextlib import suppress

import pytest
from asgiref.sync import sync_to_async
from django.core.management import call_command
from django.db import DatabaseError, connection

import backwave_django as backwave
from tests.pumps.attempting import body_of
from tests.waits.conftest import ctx

pytestmark = pytest.mark.ci

CUT = {
    "postgresql": "SELECT pg_terminate_backend(pg_backend_pid())",
    "mysql": "KILL CONNECTION_ID()",
}


def test_generated_programs_survive_a_kill(child_environ):
    command = [sys.executable, "-m", "tests.waits", "--pumps", "--programs=12", "--kills=1"]
    done = subprocess.run(command, env=child_environ, capture_output=True, text=True, check=False)
    assert (done.returncode, "'same': 1" in done.stdout) == (0, True), done.stdout + done.stderr


@pytest.mark.vendor("postgresql", "mysql")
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

    with body_of(abody if is_async else body, retry=backwave.Retry(max_attempts=1)) as job:
        handle = job.enqueue()
        call_command("runpumps", "--drain")
    assert (handle.refresh().state, handle.output, paid) == ("succeeded", "receipt", [1])
