"""The owner and the mark of a saved schedule."""

import pytest

import backwave_django as backwave
from backwave_django import NOBODY, operations, owned_by
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job, Schedule


@pytest.fixture
def deploy(harness, ran):
    """Return a function that declares the job type anew, as the next release would."""

    def declare(**options):
        def sync(name):
            ran.append(name)

        registry._by_name.pop("owners.sync", None)
        return backwave.job("owners.sync", **options)(sync)

    return declare


def save(name, job_type, **options):
    backwave.save_schedule(name, job=job_type.options(**options).s(name), every="1 hour")


def test_schedule_follows_an_owner_that_the_code_adds(harness, deploy, ran):
    sync = deploy()
    save("plain", sync)
    save("stated", sync, owner="globex")
    save("shared", sync, owner=NOBODY)
    with owned_by("globex"):
        save("inherited", sync)
    deploy(owner=lambda: "acme")
    operations.erase_owner("acme", actor="ada")
    harness.advance(hours=1)
    assert sorted(ran) == ["shared", "stated"]
    harness.run_until_idle()
    assert sorted(Schedule.objects.values_list("name", flat=True)) == ["shared", "stated"]


def test_schedule_follows_a_mark_that_the_code_adds_or_removes(harness, deploy, ran):
    sync = deploy()
    save("plain", sync, owner="acme")
    save("unmarked", sync, owner="acme", even_if_closed=False)
    save("marked", sync, owner="acme", even_if_closed=True)
    operations.close_owner("acme", actor="ada")
    deploy(even_if_closed=True)
    harness.advance(hours=1)
    assert sorted(ran) == ["marked", "plain"]
    deploy()
    harness.advance(hours=1)
    assert ran[2:] == ["marked"]


def test_manual_run_takes_no_owner_from_the_code_that_triggers_it(deploy):
    save("team", deploy(owner=backwave.current_owner))
    with owned_by("acme"):
        operations.trigger_schedule("team", actor="ada")
    assert Job.objects.get().owner is None


def test_schedule_takes_the_mark_of_a_block_but_not_of_a_running_job(harness, note, ran):
    @backwave.job("owners.bill", even_if_closed=True)
    def bill():
        save("sync", note)
        with owned_by("acme", even_if_closed=True):
            save("invoice", note)

    bill.options(owner="acme").enqueue()
    harness.run_until_idle()
    operations.close_owner("acme", actor="ada")
    harness.advance(hours=1)
    assert ran == ["invoice"]


@pytest.mark.parametrize("stored", [None, NOBODY, "team"])
def test_inherited_owner_does_not_take_a_schedule_over(note, stored):
    save("report", note, owner=stored)
    before = list(Schedule.objects.values())
    with owned_by("ada"):
        with pytest.raises(backwave.InvalidOption, match=r"owner=backwave\.current_owner"):
            backwave.save_schedule("report", job=note.s(), every="2 hours")
        assert list(Schedule.objects.values()) == before
        save("report", note, owner=backwave.current_owner)
    assert Schedule.objects.get().job_owner == "ada"
