"""Surroundings in which a group of processes cannot work as usual."""

import logging
import os
from contextlib import closing
from logging.handlers import TimedRotatingFileHandler

import pytest
from django.core.management import call_command

import backwave_django as backwave
from backwave_django.conf import GroupSettings
from backwave_django.pumps.own_process.client import create_own_process_runner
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


@pytest.mark.platform("posix")
@pytest.mark.parametrize("pool_type", ["threads", "processes"])
def test_worker_warns_of_a_log_file_that_each_process_would_rotate(
    monkeypatch, caplog, tmp_path, pool_type
):
    with closing(TimedRotatingFileHandler(tmp_path / "shop.log")) as handler:
        monkeypatch.setattr(logging.getLogger("shop.orders"), "handlers", [handler])
        create_own_process_runner([GroupSettings(pool_type=pool_type)], started_by_runpumps=True)
    assert ("shop.log" in caplog.text) is (pool_type == "processes")
