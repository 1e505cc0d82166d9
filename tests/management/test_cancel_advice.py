"""What operators are told about a running job that they have cancelled."""

from io import StringIO

import pytest
from django.core.management import call_command
from django.urls import reverse

import backwave_django as backwave
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db

KILLED = "is killed if it has not stopped"
AWAIT = "at its current await"
DECLARE = "declare them with own_process=True"


def render():
    pass


async def fetch():
    pass


def start(name, function, **options):
    with Harness(schedules=False) as harness:
        handle = backwave.job(name, **options)(function).enqueue()
        harness.crash_pump()  # This leaves the job leased.
    return str(handle.id)


def output_of(*arguments):
    output = StringIO()
    call_command(*arguments, stdout=output, stderr=output)
    return " ".join(output.getvalue().split())


@pytest.mark.parametrize(
    ("function", "options", "advice"),
    [
        (render, {"timeout": 60, "timeout_mode": "kill"}, KILLED),
        (render, {"own_process": True}, KILLED),
        (fetch, {}, AWAIT),
        (render, {"timeout": 60}, DECLARE),
    ],
)
def test_advice_fits_the_job(admin_client, function, options, advice):
    job_id = start("advised", function, **options)
    for text in (
        output_of("backwave_cancel", job_id),
        output_of("backwave_why", job_id),
        admin_client.get(reverse("admin:backwave_job_change", args=[job_id])).text,
    ):
        assert [each for each in (KILLED, AWAIT, DECLARE) if each in text] == [advice]


def test_advice_allows_for_a_type_that_its_worker_has_moved_to_processes():
    output = output_of("backwave_cancel", start("hung", render, timeout=60))
    assert "killed within 5 s if its worker has moved its type to separate processes" in output


def test_each_job_type_gets_its_own_advice():
    ids = [start("plain", render), start("isolated", render, own_process=True)]
    output = output_of("backwave_cancel", *ids)
    assert "plain: A job that hangs" in output
    assert "isolated: A job that has its own process" in output
