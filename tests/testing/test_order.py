"""Unique keys on the job type, order for each key, and debounce, as users declare them."""

from datetime import timedelta

import pytest
from django.tasks import task
from django.utils import timezone

import backwave_django as backwave
from backwave_django.core.errors import InvalidDeclaration, InvalidOption
from backwave_django.jobs.declare import manifest
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.pumps.attempts import temporary_job_type

seen = []


def by_key(key, _number=0):
    return key


def note(key, number=0):
    seen.append(number)


@task
@backwave.job_options(unique=by_key, debounce="5s")
def debounced_task(key, number):
    seen.append(number)


@pytest.fixture
def harness(db):
    seen.clear()
    with Harness(raises=False) as harness:
        yield harness


def test_key_of_the_job_type_applies_unless_an_option_sets_one(harness):
    with temporary_job_type(note, unique=by_key, if_duplicate="allow_after_failure") as job:
        handles = [job.enqueue("a"), job.enqueue(key="a"), *job.enqueue_many([("a",), (None,)] * 2)]
        assert [handle.created for handle in handles] == [True, False, False, True, False, True]
        assert job.options(unique="b").enqueue("a").created
        harness.run_until_idle()
        assert not job.options(priority=1).enqueue("a").created
        assert job.options(if_duplicate="allow").enqueue("a").created


def test_fixed_key_and_policy_of_the_job_type(harness):
    with temporary_job_type(note, unique="only", if_duplicate="allow") as job:
        assert [job.enqueue(key).created for key in "ab"] == [True, False]
        harness.run_until_idle()
        assert job.enqueue("a").created
        assert manifest.build_manifest([job])[job.wire_name]["unique"] == "allow"


def test_jobs_keep_their_order_when_the_first_fails_twice(harness):
    def book(key, number):
        seen.append((number, backwave.current().parents))

    with temporary_job_type(book, unique=by_key, if_duplicate="wait") as job:
        first, _second, third = job.enqueue_many([("a", number) for number in (1, 2, 3)])
        harness.fail_next(job)
        harness.fail_next(job)
        harness.run_until_idle()
        assert [reason.code for reason in third.explain()] == ["line", "first_in_line"]
        assert str(first.id) in third.explain()[1].text
        harness.advance(hours=1)
    assert seen == [(1, ()), (2, ()), (3, ())]


def test_burst_gives_one_job_after_the_quiet_time_or_max_wait(harness):
    with temporary_job_type(note, unique=by_key, debounce=5, max_wait="1 min") as job:
        for number in range(17):
            job.enqueue("a", number)
            harness.advance(seconds=4)
        assert seen == [14]
        harness.advance(seconds=1)
    assert (seen, Job.objects.count()) == ([14, 16], 2)


def test_change_while_the_job_runs_is_not_dropped(harness):
    def reindex(key, number):
        seen.append(number)
        if number == 1:
            job.enqueue_many([(key, 2), (key, 3)])

    with temporary_job_type(reindex, unique=by_key, debounce=5) as job:
        job.enqueue("a", 1)
        harness.advance(seconds=10)
    assert seen == [1, 3]


def test_task_is_debounced(harness):
    results = [debounced_task.enqueue("a", number) for number in (1, 2)]
    harness.advance(seconds=5)
    assert (seen, results[0].id) == ([2], results[1].id)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"unique": True}, "unique=True: must be a string, or a function"),
        ({"unique": ""}, "1 to 255"),
        ({"unique": "k", "if_duplicate": "queue"}, "'wait'"),
        ({"if_duplicate": "wait"}, "needs unique="),
        ({"debounce": 5}, "needs unique="),
        ({"unique": "k", "debounce": 0}, "above 0 s"),
        ({"unique": "k", "max_wait": 5}, "needs debounce="),
        ({"unique": "k", "debounce": 5, "max_wait": 4}, "from 5 s"),
        ({"unique": "k", "debounce": 5, "if_duplicate": "allow"}, "combined with debounce"),
    ],
)
def test_bad_declaration_is_refused(options, text):
    with pytest.raises(InvalidOption, match=text):
        backwave.job(**options)


def test_options_that_contradict_a_line_are_refused(harness):
    with temporary_job_type(note, unique=by_key, debounce=5) as job:
        other, later = job.enqueue("a"), timezone.now() + timedelta(days=1)
        given = {"delay": 1, "due_at": later, "deadline": 9, "after": other, "if_duplicate": "wait"}
        for name, value in given.items():
            with pytest.raises(InvalidOption, match=f"^{name}=.*debounce"):
                job.options(**{name: value})
        for key in (None, 42, "x" * 256):
            with pytest.raises(InvalidOption, match=r"^unique="):
                job.enqueue(key)
        with pytest.raises(InvalidOption, match="a step cannot"):
            backwave.chain(job.s("b")).enqueue()
    with temporary_job_type(note) as job, pytest.raises(InvalidOption, match=r"^after="):
        job.options(after=other).options(unique="k", if_duplicate="wait")
    assert Job.objects.count() == 1


def test_schedules_and_observers_refuse_a_job_type_with_a_key():
    with temporary_job_type(note, unique="k", if_duplicate="allow_after_failure") as job:
        with pytest.raises(InvalidOption, match="unique"):
            backwave.add_schedule("keyed", job=job.s("a"), every=60)
        with pytest.raises(InvalidDeclaration, match="remove unique="):
            backwave.on_outcome("dead_lettered")(job)
