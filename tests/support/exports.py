"""A job that fails for a mistyped address, for the tests of dismissals and corrections."""

import pytest
from cryptography.fernet import Fernet

import backwave_django as backwave
from backwave_django.testing import Harness

TYPO = "ada.example.com"
ADDRESS = "ada@example.com"
sent = []


def deliver(to, *details):
    if "@" not in to:
        raise backwave.GiveUp(f"{to} is not an address")
    sent.append((to, *details))


@backwave.job("support.export", schedulable=True)
def export(to: str, year: int = 2026):
    deliver(to, year)


def fail(job_type=export, *args, **kwargs):
    """Return a job that has just been dead-lettered."""
    job = job_type.enqueue(*args or (TYPO,), **kwargs).wait(60)
    assert job.state == "dead_lettered"
    return job


@pytest.fixture
def harness(db):
    sent.clear()
    with Harness(raises=False) as opened:
        yield opened


@pytest.fixture
def secret_keys(settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key().decode()]}
