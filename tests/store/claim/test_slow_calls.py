"""What a claim costs while a pump's slow calls leave it no room for more of their type."""

from datetime import timedelta

import pytest
from django.db import connection

from tests.store.claim.test_floors import count_reads
from tests.support.builders import HOUR, MINUTE, SECOND, T0, claim_request, new_job, uid

pytestmark = pytest.mark.django_db(transaction=True)

KINDS = {"plain": {}, "limited": {"limit_key": "vendor"}}


def enqueue_backlog(store, count, **options):
    fields = {"batch_key": "0:a", "batch_items": 1, **options}
    first = T0 - HOUR
    due_times = (first + timedelta(milliseconds=number) for number in range(count))
    store.enqueue([new_job(10 + n, due_at=at, **fields) for n, at in enumerate(due_times)])


def poll(store, now):
    request = claim_request(
        batch_sizes={"shop.pack": 1_000}, passed_over=("shop.pack",), may_overlook_for=SECOND
    )
    jobs = []
    while not (result := store.claim(request, now=now)).exhausted:
        jobs += result.jobs
    return [job.job_id for job in (*jobs, *result.jobs)]


@pytest.mark.database("postgresql")
def test_claim_does_not_read_the_backlog_again(open_store):
    store = open_store()
    enqueue_backlog(store, 1_000)  # Jobs with a limit key would also be read to shelve them.
    assert poll(store, T0) == []
    store.enqueue([new_job(1, wire_name="shop.mail", due_at=T0)])
    found = []
    reads = count_reads(store, lambda: found.extend(poll(store, T0 + SECOND / 2)))
    assert (found, reads < 100) == ([uid(1)], True), reads


@pytest.mark.parametrize("kind", KINDS)
def test_job_that_appears_among_the_backlog_is_found_later(open_store, kind):
    store = open_store()
    enqueue_backlog(store, 20, **KINDS[kind])
    assert poll(store, T0) == []
    store.enqueue([new_job(1, wire_name="shop.mail", due_at=T0 - HOUR, **KINDS[kind])])
    assert poll(store, T0 + SECOND / 2) + poll(store, T0 + 10 * MINUTE) == [uid(1)]


def test_backlog_is_claimed_as_soon_as_there_is_room(open_store):
    store = open_store()
    enqueue_backlog(store, 20)
    assert poll(store, T0) == []
    request = claim_request(limit=1, may_overlook_for=SECOND)
    assert [job.job_id for job in store.claim(request, now=T0).jobs] == [uid(10)]


@pytest.mark.database("postgresql")
def test_jobs_that_cannot_fit_into_a_call_are_not_locked(open_store):
    store = open_store()
    enqueue_backlog(store, 50, batch_items=400)
    request = claim_request(limit=1, batch_sizes={"shop.pack": 1_000}, max_followers=999)
    (leader,) = store.claim(request, now=T0).jobs
    assert len(leader.jobs) == 2
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM backwave_job WHERE state = 'scheduled' AND xmax <> 0")
        assert cursor.fetchone() == (0,)
