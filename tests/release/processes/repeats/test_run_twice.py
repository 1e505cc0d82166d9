"""``Harness(run_twice=True)`` repeats the same effects as a worker that is really killed."""

import json
import signal
from collections import Counter

import pytest

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness
from testproject.shop.models import Product
from tests.release.processes.repeats import jobs


def enqueue_all():
    return [backwave.enqueue(name, name) for name in jobs.EFFECTS]


def count_effects():
    return Counter(Product.objects.values_list("name", flat=True))


@pytest.mark.parametrize(
    "commits",
    [pytest.param(each, marks=pytest.mark.django_db(transaction=each)) for each in (False, True)],
)
@pytest.mark.not_on_pool("starts no worker")
def test_harness_repeats_the_effects_of_only_the_wrong_jobs(commits):
    with Harness(run_twice=True, strict=True) as harness:
        handles = enqueue_all()
        harness.run_until_idle()
    assert {handle.refresh().state for handle in handles} == {"succeeded"}
    assert count_effects() == jobs.EFFECTS


@pytest.mark.long
@pytest.mark.timeout(600)  # It starts a worker for each of 20 kills.
def test_real_kills_repeat_the_same_effects(runner, tmp_path):
    enqueue_all()
    environ = {
        "FIELD_APPS": jobs.__package__,
        "FIELD_BACKWAVE": json.dumps({"MIDDLEWARE": [f"{jobs.__name__}.die_after_first_success"]}),
        "KILL_MARKERS": str(tmp_path),
    }
    exit_codes = Counter()
    while Job.objects.filter(terminal_at=None).exists():
        exit_codes[runner.runpumps("--drain", environ=environ, POOL_SIZE=1).wait()] += 1
        assert exit_codes.keys() <= {0, -signal.SIGKILL}
    assert exit_codes[-signal.SIGKILL] == Job.objects.count()
    assert count_effects() == jobs.EFFECTS
