"""A group of processes in a project's tests, where no process could reach the test database."""

import os

import pytest
from django.core.management import call_command

import backwave_django as backwave
from backwave_django.testing import Harness


@pytest.fixture
def report_pid(settings):
    settings.BACKWAVE = {"GROUPS": {"default": {"POOL_TYPE": "processes", "TIMEOUT": 60}}}

    @backwave.job("client.pid")
    def pid():
        return os.getpid()

    return pid


def test_harness_runs_the_jobs_itself(db, report_pid):
    with Harness():
        assert report_pid.enqueue().wait(1).output == os.getpid()


def test_runpumps_in_a_test_warns_and_uses_threads(transactional_db, report_pid, caplog):
    handle = report_pid.enqueue()
    call_command("runpumps", "--drain")
    assert handle.refresh().output == os.getpid()
    assert "all of group default" in caplog.text
