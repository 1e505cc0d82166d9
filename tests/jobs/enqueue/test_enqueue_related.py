"""Unique keys, parents and limits, as callers meet them."""

import json
import threading
from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django.core.errors import UnknownParent
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.models import Job, Limit
from backwave_django.monitor.database import database_clock
from backwave_django.store import default_store
from tests.support.builders import ACTOR, claim_request, gave_up, succeeded, uid

pytestmark = pytest.mark.django_db

QUEUE = "tests.related"


@backwave.job("tests.related.send", queue=QUEUE)
def send(order_id: int) -> None:
    """A body that never runs here."""


def customer(order_id: int) -> int | None:
    """Whose order it is; the first order is nobody's."""
    return order_id % 3 if order_id else None


@backwave.job("tests.related.charge", queue=QUEUE, limit=backwave.Limit("related-gateway", 2))
def charge(order_id: int) -> None:
    """One whose limit key is the type's."""


@backwave.job("tests.related.pay", queue=QUEUE, limit=backwave.Limit("customer:*", 1, by=customer))
def pay(order_id: int) -> None:
    """One whose limit keys are computed."""


def run_one(ending=succeeded):
    """Claim the oldest job and report its end, as a pump does. Return its id."""
    store = default_store()
    now = database_clock() + timedelta(seconds=1)
    (leased,) = store.claim(claim_request(QUEUE, limit=1), now=now).jobs
    store.report([ending(leased)], now=now)
    return leased.job_id


def claimed():
    now = database_clock() + timedelta(seconds=1)
    request = claim_request(QUEUE, limit=50, declared=declared_limits())
    answer = default_store().claim(request, now=now)
    return [json.loads(job.payload)["kwargs"]["order_id"] for job in answer.jobs]


def test_enqueue_returns_the_unfinished_holder_of_a_unique_key():
    keyed = send.options(unique="related:42", if_duplicate="allow_after_failure")
    first, second = keyed.enqueue(1), keyed.enqueue(2)
    assert (first.created, second.created) == (True, False)
    assert first == second
    assert Job.objects.get().unique_key == "related:42"


def test_a_key_is_free_again_after_a_rollback():
    def fail():
        with transaction.atomic():
            send.options(unique="related:42", if_duplicate="allow_after_failure").enqueue(1)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    assert send.options(unique="related:42", if_duplicate="allow_after_failure").enqueue(2).created


@pytest.mark.parametrize(
    ("policy", "ending", "created"),
    [
        ("allow_after_failure", succeeded, False),
        ("allow_after_failure", gave_up, True),
        ("reject", gave_up, False),
        ("allow", succeeded, True),
        ("replace", succeeded, True),
    ],
)
def test_a_job_that_ended_under_the_key_counts_by_policy(policy, ending, created):
    keyed = send.options(unique="related:42", if_duplicate=policy)
    first = keyed.enqueue(1)
    run_one(ending)
    again = keyed.enqueue(2)
    assert again.created is created
    assert (again == first) is not created


def test_replacing_cancels_a_holder_that_never_began():
    first = send.options(unique="related:42", if_duplicate="allow_after_failure").enqueue(1)
    second = send.options(unique="related:42", if_duplicate="replace").enqueue(2)
    assert second.created
    assert (first.refresh().state, first.cause) == (JobState.CANCELLED, Cause.SUPERSEDED)


def test_a_key_met_at_the_commit_turns_the_handle_to_its_holder(transactional_db):
    holder = send.options(unique="related:42", if_duplicate="allow_after_failure").enqueue(1)
    with transaction.atomic():
        handle = send.options(unique="related:42", if_duplicate="allow_after_failure").on_commit(2)
        assert handle != holder
    assert handle == holder
    assert not handle.created


def test_a_job_waits_for_its_parents():
    parent = send.enqueue(1)
    child = send.options(after=parent).enqueue(2)
    assert child.state is JobState.AWAITING
    assert run_one() == parent.id
    assert child.refresh().state is JobState.SCHEDULED


@pytest.mark.parametrize(
    ("mode", "state", "cause"),
    [
        ("on_success", JobState.CANCELLED, Cause.PARENT),
        ("on_any", JobState.SCHEDULED, None),
    ],
)
def test_a_failed_parent_counts_by_mode(mode, state, cause):
    parent = send.enqueue(1)
    before = send.options(after=[parent], after_mode=mode).enqueue(2)
    assert run_one(gave_up) == parent.id
    later = send.options(after=[parent.id], after_mode=mode).enqueue(3)
    for child in (before, later):
        assert (child.refresh().state, child.cause) == (state, cause)


def test_a_parent_that_is_not_there_is_named_and_nothing_is_stored():
    with transaction.atomic():
        with pytest.raises(UnknownParent, match=str(uid(7))):
            send.options(after=[uid(7)]).enqueue(1)
        kept = send.enqueue(2)
    assert Job.objects.get().pk == kept.id


def test_a_declared_limit_holds_from_the_first_job_on():
    charge.enqueue_many([(n,) for n in range(5)])
    assert len(claimed()) == 2
    assert claimed() == []


def test_computed_keys_are_limited_apart_and_a_job_without_a_key_is_not():
    pay.enqueue_many([(n,) for n in (1, 2, 3, 4, 5, 6, 0, 0)])
    assert sorted(claimed()) == [0, 0, 1, 2, 3]


def test_operators_limit_overrides_the_declared_one():
    default_store().set_limit("related-gateway", number=4, actor=ACTOR, now=database_clock())
    charge.enqueue_many([(n,) for n in range(5)])
    assert len(claimed()) == 4


@pytest.mark.parametrize("job", [send, charge, pay], ids=["no limit", "one key", "computed keys"])
def test_an_enqueue_writes_its_job_and_nothing_else(job):
    with transaction.atomic(), CaptureQueriesContext(connection) as captured:
        job.enqueue(7)
    statements = [query["sql"].split()[0] for query in captured if "SAVEPOINT" not in query["sql"]]
    # SQLite is asked for its clock first.
    assert statements == ["SELECT"] * (connection.vendor != "postgresql") + ["INSERT"]
    assert not Limit.objects.exists()


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
def test_enqueues_under_new_keys_do_not_wait():
    others, failures = [], []
    impatient = {
        "postgresql": "SET LOCAL lock_timeout = '100ms'",
        "mysql": "SET innodb_lock_wait_timeout = 1",
    }

    def enqueue():
        try:
            with transaction.atomic(), connection.cursor() as cursor:
                cursor.execute(impatient[connection.vendor])
                others.extend(pay.enqueue_many([(n,) for n in (3, 2, 1)]))
        except Exception as error:
            failures.append(error)
        finally:
            connection.close()

    with transaction.atomic():
        pay.enqueue_many([(n,) for n in (1, 2, 3)])
        thread = threading.Thread(target=enqueue, daemon=True)
        thread.start()
        thread.join(30)
        assert (len(others), failures) == (3, [])


def test_a_job_after_a_duplicate_that_is_enqueued_on_commit_waits_for_the_holder(
    django_capture_on_commit_callbacks,
):
    holder = send.options(unique="send:1", if_duplicate="allow_after_failure").enqueue(1)
    with django_capture_on_commit_callbacks(execute=True):
        duplicate = send.options(unique="send:1", if_duplicate="allow_after_failure").on_commit(1)
        later = send.options(after=duplicate)
        first = later.on_commit(2)
    assert duplicate.id == holder.id
    assert [each.refresh().state for each in (first, later.enqueue(3))] == [JobState.AWAITING] * 2
