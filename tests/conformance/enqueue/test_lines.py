"""Jobs of one unique key in order, and debounced jobs."""

from datetime import timedelta

import pytest

from backwave_django.core.lifecycle.job import EdgeMode, IfDuplicate
from backwave_django.models import Job
from tests.conformance.differential.line_jobs import (
    LATER,
    claim,
    debounced_job,
    job_in_line,
    run_all_jobs,
)
from tests.conformance.summaries import column, created_result, duplicate_result, states
from tests.support.builders import (
    ACTOR,
    HOUR,
    RETRY,
    T0,
    failed,
    gave_up,
    new_job,
    snoozed,
    succeeded,
    uid,
)


def cancel(store, *which):
    store.cancel([uid(number) for number in which], actor=ACTOR, now=T0)


def test_line_has_the_order_of_the_enqueues_whatever_the_ids_types_queues_and_priorities(store):
    assert store.enqueue([job_in_line(9, priority=-5)]) == (created_result(9, "scheduled"),)
    assert store.enqueue([job_in_line(3, queue="mail")]) == (created_result(3, "awaiting"),)
    store.enqueue([job_in_line(5, wire_name="shop.other"), job_in_line(1, priority=9)])
    assert run_all_jobs(store) == [(9,), (3,), (5,), (1,)]


def test_other_keys_and_jobs_without_a_key_do_not_wait(store):
    store.enqueue(
        [
            job_in_line(1),
            job_in_line(2, "other"),
            job_in_line(3),
            job_in_line(4, None),
            job_in_line(5, None),
        ]
    )
    assert run_all_jobs(store) == [(1, 2, 4, 5), (3,)]


def test_retries_and_snoozes_keep_the_order_and_a_dead_letter_starts_the_next(store):
    store.enqueue([job_in_line(1), job_in_line(2), job_in_line(3)])
    for end in (failed, failed, snoozed):
        (job,) = claim(store)
        assert job.job_id == uid(1)
        store.report([end(job, due_at=T0 + HOUR)], now=T0)
    store.report([gave_up(job) for job in claim(store)], now=T0)
    (answer,) = store.requeue([uid(1)], actor=ACTOR, now=T0)
    assert (answer.result, answer.state) == ("done", "awaiting")
    assert run_all_jobs(store) == [(2,), (3,), (1,)]


def test_requeued_line_keeps_its_order(store):
    store.enqueue([job_in_line(number) for number in (1, 2, 3)])
    for _ in range(2):
        while jobs := claim(store):
            store.report([gave_up(job) for job in jobs], now=T0)
        store.requeue([uid(3), uid(1), uid(2)], actor=ACTOR, now=T0)
    assert run_all_jobs(store) == [(1,), (2,), (3,)]


@pytest.mark.parametrize("is_one_enqueue", [False, True])
def test_job_that_a_debounce_has_overwritten_can_rejoin_its_line(store, is_one_enqueue):
    jobs = [job_in_line(1), debounced_job(2)]
    for batch in [jobs] if is_one_enqueue else [jobs[:1], jobs[1:]]:
        store.enqueue(batch)
    store.cancel([uid(1)], actor=ACTOR, now=T0)
    store.enqueue([job_in_line(3)])
    store.requeue([uid(1)], actor=ACTOR, now=T0)
    assert run_all_jobs(store) == [(3,), (1,)]


def test_newest_job_supersedes_the_line_and_waits_for_the_running_one(store):
    store.enqueue([job_in_line(1), job_in_line(2)])
    (running,) = claim(store)
    store.enqueue([job_in_line(number, if_duplicate=IfDuplicate.SUPERSEDE) for number in (3, 4)])
    assert not claim(store)
    store.report([failed(running, due_at=T0)], now=T0)
    assert run_all_jobs(store) == [(4,)]


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ("allow_after_failure", [(2,)]),
        ("reject_after_failure", [(2,)]),
        ("allow", [(2,)]),
        ("replace", [(3,)]),
        ("reject", []),
    ],
)
def test_successor_of_a_cancelled_job_starts_once_that_has_stopped(store, policy, expected):
    first, *later = (job_in_line(number, if_duplicate=IfDuplicate(policy)) for number in (1, 2, 3))
    store.enqueue([first])
    (running,) = claim(store)
    cancel(store, 1)
    for job in later:
        store.enqueue([job])
    assert not claim(store)
    store.report([failed(running, due_at=T0)], now=T0)
    assert run_all_jobs(store) == expected


def test_successor_is_a_duplicate_if_the_cancelled_job_succeeds(store):
    store.enqueue([job_in_line(1)])
    (running,) = claim(store)
    cancel(store, 1)
    store.enqueue([job_in_line(2, if_duplicate=IfDuplicate.ALLOW_AFTER_FAILURE)])
    store.enqueue([job_in_line(3)])
    store.report([succeeded(running)], now=T0)
    assert run_all_jobs(store) == [(3,)]


def start_stopping_job_and_parent(store):
    """Return the leases of job 1, which has the key and was asked to stop, and of job 2."""
    store.enqueue([job_in_line(1), new_job(2)])
    leases = sorted(claim(store), key=lambda job: job.job_id)
    cancel(store, 1)
    return leases


def successor(number, *parents):
    edges = tuple((uid(parent), EdgeMode.ON_SUCCESS) for parent in parents)
    return job_in_line(number, if_duplicate=IfDuplicate.REPLACE, parents=edges)


@pytest.mark.parametrize("parents", [(2,), (1, 2)], ids=["other parent", "also the job ahead"])
@pytest.mark.parametrize(
    "steps",
    [
        "enqueue fail join",
        "fail enqueue join",
        "enqueue join fail",
        "enqueue cancel join",
        "enqueue join cancel",
        "enqueue replace",
        "enqueue supersede",
    ],
)
def test_no_job_starts_beside_a_stopping_one_however_its_successor_ends(subject, parents, steps):
    store = subject.store
    stopping, parent = start_stopping_job_and_parent(store)
    actions = {
        "enqueue": lambda: store.enqueue([successor(3, *parents)]),
        "fail": lambda: store.report([gave_up(parent)], now=T0),
        "cancel": lambda: cancel(store, 3),
        "join": lambda: store.enqueue([job_in_line(4)]),
        "replace": lambda: store.enqueue([successor(4)]),
        "supersede": lambda: store.enqueue([job_in_line(4, if_duplicate=IfDuplicate.SUPERSEDE)]),
    }
    for step in steps.split():
        actions[step]()
    assert not claim(store)
    assert states(subject.observe(), 3, 4) == ("cancelled", "awaiting")
    store.report([failed(stopping, due_at=T0)], now=T0)
    assert run_all_jobs(store) == [(4,)]


@pytest.mark.database("postgresql", "mysql")
def test_report_of_a_parent_does_not_wait_for_the_job_ahead_of_its_child(subject):
    store = subject.store
    _stopping, parent = start_stopping_job_and_parent(store)
    store.enqueue([successor(3, 2)])
    with subject.hold_job(uid(1)):
        store.report([gave_up(parent)], now=T0)
    store.settle(limit=10, now=LATER)
    store.enqueue([successor(4)])
    assert column(subject.observe(), 3, "cause") == ("parent",)
    assert not claim(store)


def test_passed_deadline_starts_the_next(store):
    store.enqueue([job_in_line(1, deadline=T0 + HOUR), job_in_line(2)])
    store.settle(limit=10, now=LATER)
    assert run_all_jobs(store) == [(2,)]


@pytest.mark.parametrize(
    ("which", "together"),
    [((2, 3), True), ((2, 4), True), ((1, 2), True), ((3, 2), False), ((4, 3, 1), False)],
)
def test_cancelled_jobs_leave_the_line_without_a_gap(store, observe, which, together):
    store.enqueue([job_in_line(number) for number in (1, 2, 3, 4)])
    for part in [which] if together else zip(which):
        cancel(store, *part)
    observe()
    store.enqueue([job_in_line(5)])
    assert run_all_jobs(store) == [(number,) for number in (1, 2, 3, 4, 5) if number not in which]


def test_running_job_gets_its_key_back(store):
    store.enqueue([job_in_line(1), job_in_line(2)])
    claim(store)
    cancel(store, 2)
    assert store.enqueue([new_job(3, unique_key="account")]) == (duplicate_result(1, "leased"),)


def test_replace_cancels_no_job_in_line(store, observe):
    store.enqueue([job_in_line(1), job_in_line(2)])
    replacing = new_job(3, unique_key="account", if_duplicate=IfDuplicate.REPLACE)
    assert store.enqueue([replacing]) == (duplicate_result(2, "awaiting"),)
    assert states(observe(), 1, 2) == ("scheduled", "awaiting")


def test_burst_gives_one_job_with_the_last_values(store, observe):
    store.enqueue([debounced_job(1)])
    (first,) = column(observe(), 1, "due_at")
    last = debounced_job(3, 2 * HOUR, tags='{"a":1}', payload_version=2, about="x", share="acme")
    assert store.enqueue([debounced_job(2), last]) == (duplicate_result(1, "scheduled"),) * 2
    found = column(observe(), 1, "payload", "payload_version", "tags", "about", "share", "due_at")
    assert found[:-1] == ("[3]", 2, {"a": 1}, "x", "acme")
    assert (len(observe().jobs), found[-1] >= first + HOUR) == (1, True)


def test_max_wait_counts_from_the_first_enqueue(store, observe):
    store.enqueue([debounced_job(1, max_wait=HOUR)])
    store.enqueue([debounced_job(2, max_wait=HOUR)])
    created_at, due_at = column(observe(), 1, "created_at", "due_at")
    assert due_at == created_at + HOUR


@pytest.mark.parametrize("retries", [False, True])
def test_change_after_the_start_gets_one_successor(store, retries):
    store.enqueue([debounced_job(1)])
    (running,) = claim(store)
    if retries:
        store.report([failed(running, due_at=T0)], now=T0)
        (running,) = claim(store)
    assert store.enqueue([debounced_job(2), debounced_job(3)]) == (
        created_result(2, "awaiting"),
        duplicate_result(2, "awaiting"),
    )
    store.enqueue([debounced_job(4)])
    assert (running.payload, claim(store)) == ("[1]", ())
    store.report([succeeded(running)], now=T0)
    assert [job.payload for job in claim(store)] == ["[4]"]


@pytest.mark.parametrize(
    "options",
    [
        {"queue": "mail"},
        {"priority": 5},
        {"payload_version": 2},
        {"tags": '{"team": "shop"}'},
        {"limit_key": "account:2"},
        {"limit_key": "account:1", "share": "ada"},
        {"about": "shop.order:2"},
        {"trace": "00-ab-cd-01"},
        {"own_retry": RETRY.encode()},
        {"own_attempts": 7},
        {"own_timeout_seconds": 9.0},
    ],
    ids=lambda options: list(options)[-1],
)
@pytest.mark.on_databases
def test_debounced_job_takes_each_option_of_the_last_call(store, options):
    store.enqueue([debounced_job(1, limit_key="account:1")])
    store.enqueue([debounced_job(2, **options), new_job(3, **options)])
    debounced, plain = Job.objects.order_by("id").values_list(*options)
    assert debounced == plain


def test_holder_of_another_type_is_never_overwritten(store, observe):
    store.enqueue([debounced_job(1, wire_name="shop.other"), debounced_job(2)])
    assert [column(observe(), number, "payload") for number in (1, 2)] == [("[1]",), ("[2]",)]


@pytest.mark.on_databases
def test_rollback_restores_the_arguments_and_the_key(subject):
    subject.store.enqueue([debounced_job(1)])
    before = subject.observe()
    with pytest.raises(ZeroDivisionError), subject.transaction():  # noqa: PT012
        subject.store.enqueue([debounced_job(2), job_in_line(3)])
        raise ZeroDivisionError
    assert subject.observe() == before


def test_job_past_its_max_wait_still_takes_arguments_if_nobody_holds_it(store):
    tick = timedelta(microseconds=1)
    store.enqueue([debounced_job(1, tick, tick)])
    assert store.enqueue([debounced_job(2, tick, tick)]) == (duplicate_result(1, "scheduled"),)
