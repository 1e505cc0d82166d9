"""A unique key needs a policy, and never silently stands for the key of another job type."""

import pytest
from django.core.management import call_command
from django.db import transaction

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness

pytestmark = [pytest.mark.django_db, pytest.mark.database(each=True)]

BLOCKING = ["allow_after_failure", "allow", "reject", "reject_after_failure", "replace"]


def by_order(pk):
    return f"order:{pk}"


def declare(name, **options):
    def work(pk):
        return name

    return backwave.job(f"keys.{name}", **options)(work)


def stored():
    return sorted(Job.objects.values_list("wire_name", "state"))


@pytest.mark.parametrize("options", [{}, {"at_most_once": True}])
def test_declared_key_needs_a_policy(options):
    with pytest.raises(backwave.InvalidOption, match=r"required with unique=.*receipt.*reindex"):
        declare("reindex", unique=by_order, **options)


def test_key_of_an_enqueue_needs_a_policy_unless_its_job_type_has_one():
    with pytest.raises(backwave.InvalidOption, match="required with unique="):
        declare("plain").options(unique="one")
    keyed = declare("keyed", unique=by_order, if_duplicate="wait").options(unique="one")
    assert [keyed.enqueue(pk).state for pk in (1, 2)] == ["scheduled", "awaiting"]


@pytest.mark.parametrize("policy", [*BLOCKING, "wait", "supersede"])
def test_key_of_an_enqueue_may_be_none_beside_its_policy(policy):
    keyless = declare("plain").options(unique=None, if_duplicate=policy)
    keyless.enqueue(1)
    keyless.enqueue_many([(1,), (1,)])
    assert stored() == [("keys.plain", "scheduled")] * 3


def test_key_on_the_command_line_blocks_after_a_success():
    declare("plain")
    with Harness() as harness:
        for expected_runs in (1, 0):
            call_command("backwave_enqueue", "keys.plain", "--args=[1]", "--unique=one")
            assert harness.run_until_idle() == expected_runs


@pytest.mark.parametrize("policy", BLOCKING)
@pytest.mark.parametrize(
    "enqueue",
    [
        pytest.param(lambda job: job.enqueue(1), id="one"),
        pytest.param(lambda job: job.enqueue_many([(2,), (1,)]), id="many"),
        pytest.param(lambda job: backwave.chain(job.s(2), job.s(1)).enqueue(), id="workflow"),
    ],
)
def test_key_of_another_type_is_refused_and_the_transaction_survives(policy, enqueue):
    receipt = declare("receipt", unique=by_order, if_duplicate="allow_after_failure")
    ship = declare("ship", unique=by_order, if_duplicate=policy)
    with transaction.atomic():
        receipt.enqueue(1)
        with pytest.raises(backwave.InvalidOption, match=r"order:1.*keys.receipt.*keys.ship"):
            enqueue(ship)
    assert stored() == [("keys.receipt", "scheduled")]


def test_ended_job_of_another_type_matters_only_if_it_would_block():
    receipt = declare("receipt", unique=by_order, if_duplicate="allow")
    ship = declare("ship", unique=by_order, if_duplicate="allow_after_failure")
    with Harness() as harness:
        receipt.enqueue(1)
        harness.run_until_idle()
        with pytest.raises(backwave.InvalidOption, match=r"keys\.receipt"):
            ship.enqueue(1)
        assert ship.options(if_duplicate="allow").enqueue(1).created


def test_two_steps_of_a_workflow_cannot_share_a_key():
    steps = [declare(name, unique=by_order, if_duplicate="allow").s(1) for name in ("a", "b")]
    with pytest.raises(backwave.InvalidOption, match=r"keys\.a has this key"):
        backwave.parallel(steps).enqueue()
    assert stored() == []


@pytest.mark.parametrize(
    "options", [{"if_duplicate": "wait"}, {"if_duplicate": "supersede"}, {"debounce": 5}], ids=str
)
def test_line_may_be_shared(options):
    first, second = (declare(name, unique=by_order, **options) for name in ("a", "b"))
    assert [job.enqueue(1).created for job in (first, second)] == [True, True]


def test_fixed_key_of_a_declaration_may_be_shared():
    full = declare("full", unique="sync", if_duplicate="allow")
    partial = declare("partial").options(unique="sync", if_duplicate="allow")
    for first, second in ((full, partial), (partial, full)):
        holder = first.enqueue(1)
        assert second.enqueue(2) == holder
        holder.cancel(actor="test")


@pytest.mark.parametrize("aliases", [["keys.old"], []])
def test_job_under_an_old_name_still_holds_its_key(aliases):
    job = declare("new", unique=by_order, if_duplicate="allow", aliases=aliases)
    holder = job.enqueue(1)
    Job.objects.update(wire_name="keys.old")
    assert job.enqueue(1) == holder


def test_on_commit_logs_the_refusal_and_later_callbacks_run(
    django_capture_on_commit_callbacks, caplog
):
    receipt, ship = (declare(name, unique=by_order, if_duplicate="allow") for name in ("a", "b"))
    with django_capture_on_commit_callbacks(execute=True):
        receipt.on_commit(1)
        ship.on_commit(1)
        ship.on_commit(2)
    assert sorted(Job.objects.values_list("unique_key", flat=True)) == ["order:1", "order:2"]
    (record,) = caplog.records
    assert (record.levelname, record.exc_info[1].value) == ("ERROR", "order:1")


def test_rerun_is_told_of_the_other_job_without_an_exception():
    receipt, ship = (declare(name, unique=by_order, if_duplicate="allow") for name in ("a", "b"))
    with Harness() as harness:
        done = receipt.enqueue(1)
        harness.run_until_idle()
        ship.enqueue(1)
        assert done.rerun(actor="test").result == "conflict"
