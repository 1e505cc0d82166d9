"""A harness, and a job that notes its calls."""

import pytest

import backwave_django as backwave
from backwave_django import logs
from backwave_django.models import Job
from backwave_django.testing import Harness


@pytest.fixture
def harness(db):
    logs.warn_once.cache_clear()
    logs._logged_mistakes.clear()
    with Harness(raises=False, schedules=True) as harness:
        yield harness


@pytest.fixture
def ran():
    return []


@pytest.fixture
def note(harness, ran):
    @backwave.job("owners.note", retry=backwave.Retry(max_attempts=1))
    def note(text="", *, fails=False):
        ran.append(text)
        if fails:
            raise ValueError(text)
        return text

    return note


def owner_of(handle):
    return Job.objects.get(pk=handle.id).owner


def state_of(*handles):
    return [str(Job.objects.get(pk=handle.id).state) for handle in handles]
