"""A worker that exits in an orderly way says why, once."""

import signal

import pytest

from backwave_django.models import Pump
from tests.release.processes.app import jobs

LONG = pytest.mark.long


@pytest.mark.platform("posix")
@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("SIGTERM", []),
        pytest.param("SIGINT", [], marks=LONG),
        pytest.param("SIGTERM", ["--processes=2"], marks=LONG),
        pytest.param("SIGTERM", ["--reload"], marks=LONG),
    ],
)
def test_idle_worker_names_the_signal(runner, name, options):
    worker = runner.runpumps(*options)
    runner.until(Pump.objects.exists)
    worker.signal(getattr(signal, name))
    assert worker.wait() == 0
    assert worker.log.count(f"received {name}, shutting down") == 1


@pytest.mark.parametrize(
    "option",
    ["--drain", pytest.param("--once", marks=LONG), pytest.param("--max-jobs=1", marks=LONG)],
)
def test_worker_names_the_option_that_ends_it(runner, option):
    jobs.noop.enqueue()
    worker = runner.runpumps(option)
    assert worker.wait() == 0
    assert worker.log.count(f"exiting because of {option.partition('=')[0]}") == 1
