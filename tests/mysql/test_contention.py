"""Many transactions enqueue under one key at once. None may lose its work to a deadlock."""

import threading
from functools import partial

import pytest
from django.db import transaction

from backwave_django.core.jobs.job import IfDuplicate
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job
from backwave_django.store import default_store
from tests.builders import new_job
from tests.torture.rivalry import at_once

pytestmark = [pytest.mark.vendor("mysql"), pytest.mark.django_db(transaction=True)]

RIVALS, ROUNDS = 12, 10


@pytest.mark.parametrize("commits", [True, False], ids=["all commit", "half roll back"])
@pytest.mark.parametrize("policy", IfDuplicate, ids=str)
def test_transactions_take_one_key_in_turn(policy, commits):
    created = []

    def enqueue(key, number):
        job = new_job(0, id=new_id(), unique_key=key, if_duplicate=policy)
        with transaction.atomic():
            (answer,) = default_store().enqueue([job])
            threading.Event().wait(
                0.003
            )  # The others queue up, and the server purges deleted rows.
            if not commits and number % 2:
                transaction.set_rollback(True)
            elif answer.created:
                created.append(job.id)

    for key in map(str, range(ROUNDS)):
        assert at_once(*(partial(enqueue, key, number) for number in range(RIVALS))) == []
    assert set(Job.objects.values_list("id", flat=True)) == set(created)
    assert Job.objects.exclude(unique_live=None).count() == ROUNDS
