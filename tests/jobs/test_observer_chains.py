"""Observers of the jobs that they have started themselves."""

import pytest

import backwave_django as backwave
from backwave_django.jobs.observers import observers
from backwave_django.models import Job
from backwave_django.testing import Harness

ONCE = backwave.Retry(max_attempts=1)


@pytest.fixture
def harness(db):
    with Harness(raises=False) as opened:
        yield opened


def declare_chain(outcomes, *, jobs="chains.research", is_async=False, **options):
    """Declare an observer that starts the next job, until there was one for each of ``outcomes``.

    Returns the first job's signature, and a list of the states that the observer is told of.
    """
    told = []

    @backwave.job("chains.research", aliases=["chains.study"], retry=ONCE)
    def research(number):
        if not outcomes[number]:
            raise ValueError(number)

    def start_next(event):
        told.append(event.state)
        if len(told) < len(outcomes):
            research.enqueue(len(told))

    async def astart_next(event):
        told.append(event.state)
        await research.aenqueue(len(told))

    observer = backwave.job("chains.next")(astart_next if is_async else start_next)
    backwave.on_outcome("succeeded", "dead_lettered", jobs=jobs, **options)(observer)
    return research.s(0), told


def find_refused():
    (refused,) = backwave.find_jobs(type="chains.next", state="dead_lettered")
    return refused, refused.history().attempts[-1].failure.message


def restate(monkeypatch, *, chain):
    """Deploy the observer with another value of ``chain``."""
    job_type = observers._declared[-1].job_type
    monkeypatch.setattr(observers, "_declared", observers._declared[:-1])
    backwave.on_outcome("succeeded", jobs="chains.research", chain=chain)(job_type)


@pytest.mark.parametrize("jobs", ["chains.research", "chains.study", ["x.*", "chains.research"]])
def test_chain_is_told_of_each_job_and_its_tags_do_not_grow(harness, jobs):
    first, told = declare_chain([True] * 30, jobs=jobs, chain=True)
    first.enqueue()
    harness.run_until_idle()
    assert told == ["succeeded"] * 30
    tags = Job.objects.filter(wire_name="chains.research").values_list("tags", flat=True)
    assert {each.get("backwave.observers") for each in tags} == {None, "chains.next"}


@pytest.mark.parametrize(
    "options",
    [
        {"chain": False},
        {"jobs": "*"},
        {"jobs": "chains.r*"},
        {"jobs": ["chains.re?earch", "other"], "chain": True},
    ],
)
def test_guard_stays_without_a_chain_and_for_patterns(harness, options):
    first, told = declare_chain([True] * 3, **options)
    first.enqueue()
    harness.run_until_idle()
    assert told == ["succeeded"]
    assert list(Job.objects.values_list("state", flat=True)) == ["succeeded"] * 3


@pytest.mark.parametrize("is_async", [False, True])
def test_observer_that_states_neither_is_dead_lettered_with_advice(harness, is_async):
    first, told = declare_chain([True] * 3, is_async=is_async)
    first.enqueue()
    harness.run_until_idle()
    refused, message = find_refused()
    assert (told, refused.record.run) == (["succeeded"], 1)
    assert "chain=True" in message
    assert "chain=False" in message


@pytest.mark.parametrize(("chain", "count"), [(None, 1), (False, 1), (True, 3)])
def test_requeue_runs_the_refused_job_only_in_a_chain(harness, monkeypatch, chain, count):
    first, told = declare_chain([True] * 3)
    first.enqueue()
    harness.run_until_idle()
    restate(monkeypatch, chain=chain)
    find_refused()[0].requeue(actor="test")
    harness.run_until_idle()
    assert len(told) == count


def test_chain_ends_after_25_unsuccessful_jobs_and_a_requeue_allows_one_more(harness):
    first, told = declare_chain([False] * 40, chain=True)
    first.enqueue()
    harness.run_until_idle()
    refused, message = find_refused()
    assert Job.objects.filter(wire_name="chains.research").count() == 25
    assert "25 unsuccessful jobs in a row" in message
    refused.requeue(actor="test")
    harness.run_until_idle()
    assert (len(told), refused.refresh().state) == (25, "succeeded")
    assert "26 unsuccessful jobs in a row" in find_refused()[1]


def test_success_begins_the_count_again(harness):
    outcomes = ([False] * 24 + [True]) * 2
    first, told = declare_chain(outcomes, chain=True)
    first.enqueue()
    harness.run_until_idle()
    assert len(told) == len(outcomes)


def test_success_that_is_not_observed_begins_the_count_again(harness):
    @backwave.job("chains.poll", retry=ONCE)
    def poll(number):
        if number % 2:
            raise ValueError(number)
        if number < 60:
            poll.enqueue(number + 1)

    @backwave.on_outcome("dead_lettered", jobs=poll, chain=True)
    @backwave.job("chains.restart")
    def restart(event):
        poll.enqueue(int(event.message) + 1)

    poll.enqueue(0)
    harness.run_until_idle()
    assert Job.objects.filter(wire_name="chains.poll").count() == 61


def test_each_declaration_of_an_observer_states_its_own_chain(harness):
    @backwave.job("chains.research", retry=ONCE)
    def research(number):
        assert number < 2

    @backwave.on_outcome("succeeded", jobs=research, chain=True)
    @backwave.on_outcome("dead_lettered", jobs=research)
    @backwave.job("chains.next")
    def start_next(_event):
        research.enqueue(Job.objects.filter(wire_name="chains.research").count())

    research.enqueue(0)
    harness.run_until_idle()
    assert Job.objects.filter(wire_name="chains.research").count() == 3
    assert "chain=True" in find_refused()[1]


@pytest.mark.parametrize("options", [{"chain": True}, {"jobs": "a", "chain": "yes"}])
def test_chain_needs_a_named_type_and_a_boolean(options):
    with pytest.raises(backwave.InvalidOption, match="chain"):
        backwave.on_outcome("succeeded", **options)
