"""A claim shortens Python's switch interval only while it searches."""

import sys

from django.db import connection

from backwave_django.store import default_store
from tests.support.builders import T0, claim_request, new_job


def test_interval_is_short_during_a_search_and_usual_afterwards(transactional_db):
    store, usual, intervals = default_store(), sys.getswitchinterval(), []
    store.enqueue([new_job(1, share="acme")])

    def note_interval(execute, *arguments):
        intervals.append(sys.getswitchinterval())
        return execute(*arguments)

    with connection.execute_wrapper(note_interval):
        assert len(store.claim(claim_request(), now=T0).jobs) == 1
    assert intervals[-1] < usual
    assert sys.getswitchinterval() == usual
