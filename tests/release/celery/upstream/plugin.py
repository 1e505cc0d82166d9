"""Gives Celery's tests a pump instead of their worker, and leaves out those that cannot apply."""

import subprocess
import sys
from contextlib import nullcontext

import django
import pytest
from celery.contrib.testing import worker
from django.core.management import call_command

from tests.release.celery.upstream.exceptions import EXCEPTIONS


def pytest_configure(config):
    config.addinivalue_line("markers", "flaky: has no effect, each test gets one try")
    django.setup()
    call_command("migrate", verbosity=0)
    worker.start_worker = lambda *_args, **_options: nullcontext()


def pytest_collection_modifyitems(items):
    for item in items:
        name = f"{item.cls.__name__}.{item.originalname}" if item.cls else item.originalname
        for reason, names in EXCEPTIONS.items():
            if name in names:
                item.add_marker(pytest.mark.skip(reason=f"Backwave: {reason}"))


@pytest.fixture(scope="session")
def pump():
    with subprocess.Popen([sys.executable, "-m", "django", "runpumps"]) as pump:
        yield pump
        pump.kill()


@pytest.fixture(autouse=True)
def _with_pump(pump):
    if pump.poll() is not None:
        pytest.exit(f"the pump has ended with {pump.returncode}", returncode=1)
