"""``backwave.enqueue_many`` enqueues jobs that each have their own type and options."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db
heard = []


@backwave.job("tests.many.note")
def note(word):
    heard.append(word)


@backwave.job("tests.many.debounced", unique="many", debounce=60)
def debounced(word):
    heard.append(word)


def keyed(word, key, policy):
    return note.options(unique=key, if_duplicate=policy).s(word)


def test_each_job_has_its_own_options():
    calls = (note.options(priority=number, delay=60 * number).s(number) for number in (2, 1))
    second, first = (handle.record for handle in backwave.enqueue_many(calls))
    assert (second.priority, (second.due_at - first.due_at).total_seconds()) == (2, 60)
    assert backwave.enqueue_many([]) == []


def test_policies_can_be_mixed_and_a_key_keeps_its_order():
    heard.clear()
    with Harness() as harness:
        parent = note.enqueue("parent")
        handles = backwave.enqueue_many(
            [
                keyed("old", "a", "supersede"),
                debounced.s("lost"),
                keyed("new", "a", "supersede"),
                keyed("next", "a", "wait"),
                keyed("duplicate", "a", "allow"),
                note.options(after=parent).s("child"),
                keyed("once", "b", "reject"),
                keyed("twice", "b", "reject"),
                debounced.s("last"),
            ]
        )
        harness.advance(minutes=2)
    assert sorted(heard) == ["child", "last", "new", "next", "once", "parent"]
    assert heard.index("new") < heard.index("next")
    assert (handles[4].id, handles[7].id) == (handles[3].id, handles[6].id)


@pytest.mark.skipif(connection.vendor == "sqlite", reason="it cancels each job with a statement")
def test_statements_do_not_grow_with_the_jobs():
    def count_statements(keys):
        backwave.enqueue_many(keyed(key, f"key {key}", "replace") for key in keys)
        with CaptureQueriesContext(connection) as queries:
            backwave.enqueue_many(keyed(key, f"key {key}", "replace") for key in keys)
        return len(queries)

    assert count_statements(range(100)) == count_statements(range(100, 110))


def test_nothing_is_written_if_a_later_group_fails():
    debounced.options(owner="acme").enqueue("first")
    with pytest.raises(backwave.InvalidOption):
        backwave.enqueue_many([note.s("plain"), debounced.options(owner="other").s("second")])
    assert Job.objects.count() == 1


def test_error_names_the_call():
    with pytest.raises(backwave.WrongArguments, match="in call 2"):
        backwave.enqueue_many([note.s(1), note.s(1, 2)])
    with pytest.raises(backwave.InvalidOption, match=r"item 1 must be a call such as job\.s"):
        backwave.enqueue_many([(1,)])
