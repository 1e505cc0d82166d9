"""From a failed attempt to the next one: ``backwave_why`` and ``backwave_run_now``."""

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.testing import Harness
from tests.release.actions.world import manage


@pytest.fixture
def harness(db):
    with Harness(raises=False, schedules=False) as opened:
        yield opened


@pytest.fixture
def errors():
    return ["first\x1b[2J\n* Forged", "second"]


@pytest.fixture
def job(harness, errors):
    """A retrying job, which raises the next of ``errors`` in each attempt."""

    @backwave.job("debugging.log_in")
    def log_in(user, password):
        if errors:
            raise ValueError(f"{errors.pop(0)} refusal of {password}")

    handle = log_in.enqueue("maria", "hunter2-hunter2")
    harness.run_until_idle()
    return handle


def test_why_shows_the_arguments_and_the_last_error_without_secrets(job, harness):
    harness.advance(seconds=15)
    output = manage("backwave_why", job.id)
    assert '"user": "maria"' in output
    assert "Last error, in attempt 2:\n  ValueError: second refusal of ********\n" in output
    assert ", in log_in\n" in output
    assert "hunter2" not in output
    assert "first" not in output


def test_error_message_cannot_move_the_cursor_or_pass_for_a_reason(job):
    output = manage("backwave_why", job.id)
    assert "first\\x1b[2J\n  * Forged" in output
    assert "\n* Forged" not in output


def test_why_shows_no_values_if_the_admin_shows_none(job, settings):
    settings.BACKWAVE = settings.BACKWAVE | {"EXPOSE_SENSITIVE": False}
    output = manage("backwave_why", job.id)
    assert ("ValueError" in output, "maria" in output, "refusal" in output) == (True, False, False)


@pytest.mark.parametrize("condition", [None, "--timing=retrying"])
def test_run_now_ends_the_wait_for_the_next_attempt(job, harness, errors, condition):
    errors.clear()
    assert " due now." in manage("backwave_run_now", condition or job.id)
    harness.run_until_idle()
    assert job.refresh().state == "succeeded"


def test_run_now_says_what_still_blocks_the_job(job):
    operations.pause("default", actor="maria")
    assert "Queue default is paused." in manage("backwave_run_now", job.id)


@pytest.mark.parametrize("command", ["backwave_requeue", "backwave_rerun"])
@pytest.mark.parametrize("condition", [None, "--type=debugging.log_in", "--timing=retrying"])
def test_commands_that_refuse_a_retrying_job_point_to_run_now(job, command, condition):
    assert "use backwave_run_now" in manage(command, condition or job.id)


@pytest.mark.parametrize("command", ["backwave_run_now", "backwave_rerun"])
def test_commands_that_refuse_an_unsuccessful_job_point_to_requeue(job, command):
    job.cancel(actor="maria")
    assert "use backwave_requeue" in manage(command, job.id)
