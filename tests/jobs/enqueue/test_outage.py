"""What an enqueue raises when the database cannot be reached."""

import pytest
from django.db import connection

import backwave_django as backwave

pytestmark = [pytest.mark.database("postgresql", "mysql"), pytest.mark.django_db(transaction=True)]


@backwave.job("tests.outage.remind")
def remind(): ...


def start_workflow_with_delay():
    with backwave.workflow("reminders") as flow:
        flow.add(remind.options(delay=60).s())


ENQUEUES = {
    "plain": remind.enqueue,
    "delay": remind.options(delay=60).enqueue,
    "deadline": remind.options(deadline=60).enqueue,
    "many": lambda: remind.options(delay=60).enqueue_many([(), ()]),
    "on commit": remind.options(delay=60).on_commit,
    "workflow": start_workflow_with_delay,
}


@pytest.mark.parametrize("enqueue", ENQUEUES.values(), ids=ENQUEUES)
def test_enqueue_raises_store_unavailable(enqueue, monkeypatch):
    connection.close()
    with monkeypatch.context() as patch:
        patch.setitem(connection.settings_dict, "NAME", "no_such_database")
        with pytest.raises(backwave.StoreUnavailable):
            enqueue()
