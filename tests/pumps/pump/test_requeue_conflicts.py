"""A requeue of many jobs goes on past those whose unique key is taken."""

from collections import Counter

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.testing import Harness
from tests.support import factories as f
from tests.support.builders import ACTOR, T0

pytestmark = pytest.mark.django_db
ME = backwave.Actor(name="ops", source="test", reason="to try it")


@backwave.job("conflicts.fine")
def fine(number: int) -> int:
    return number


def test_requeue_of_many_jobs_passes_over_those_whose_key_is_taken():
    with Harness(raises=False) as harness:
        fine.options(unique="one", if_duplicate="allow_after_failure", delay=60).enqueue(0)
        same = f.JobFactory.create_batch(4, state="dead_lettered", unique_key="one")
        others = f.JobFactory.create_batch(16, state="dead_lettered")
        ids = [job.pk for job in (*same, *others)]
        answers = operations.requeue(ids, actor=ME, now=harness.now)
    assert Counter(answer.result for answer in answers) == {"done": 16, "conflict": 4}


def test_failed_jobs_with_the_same_key_do_not_abort_a_requeue():
    # https://github.com/tinyhumansai/tinycortex/pull/139
    ids = [f.JobFactory.create(state="dead_lettered", unique_key=key).pk for key in "aab"]
    answers = operations.requeue(ids, actor=ACTOR, now=T0)
    assert sorted(answer.result for answer in answers) == ["conflict", "done", "done"]
