"""A unique key needs a policy, and never silently stands for the key of another job type."""

import pytest
from django.core.management import call_command
from django.db import transaction

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db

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


@pytest.fixture
def after_commit(django_capture_on_commit_callbacks):
    def enqueue(job, pk=1):
        with django_capture_on_commit_callbacks(execute=True):
            return job.on_commit(pk)

    return enqueue


def read_states(handles):
    return [Job.objects.get(pk=handle.id).state for handle in handles]


WITH_FALLBACK_KEY = [*(("types", policy) for policy in BLOCKING), ("owners", "replace")]


def declare_rivals(rivalry, policy):
    """Return two ways to enqueue a job, which build the same key but may not share it."""
    ship = declare("ship", unique=by_order, if_duplicate=policy)
    if rivalry == "owners":
        return ship.options(owner="ada"), ship.options(owner="bob")
    return declare("receipt", unique=by_order, if_duplicate=policy), ship


@pytest.mark.parametrize("pk", [1, "9" * 249])
@pytest.mark.parametrize(("rivalry", "policy"), WITH_FALLBACK_KEY)
def test_on_commit_logs_the_refusal_and_runs_the_job(after_commit, caplog, rivalry, policy, pk):
    handles = [after_commit(job, pk) for job in declare_rivals(rivalry, policy)]
    (record,) = caplog.records
    assert (record.levelname, record.exc_info[1].value) == ("ERROR", by_order(pk))
    with Harness() as harness:
        assert harness.run_until_idle() == 2
    assert read_states(handles) == ["succeeded", "succeeded"]


@pytest.mark.parametrize("is_key_free", [False, True])
@pytest.mark.parametrize(("rivalry", "policy"), WITH_FALLBACK_KEY)
def test_later_enqueues_find_the_job_whose_key_was_refused(
    after_commit, rivalry, policy, is_key_free
):
    rival, ship = declare_rivals(rivalry, policy)
    holder = rival.enqueue(1)
    shipping = after_commit(ship)
    if is_key_free:
        Job.objects.filter(pk=holder.id).delete()
    later = [after_commit(ship), ship.enqueue(1), ship.enqueue_many([(2,), (1,)])[1]]
    states = read_states([shipping, *later])
    if policy == "replace":
        assert states == ["cancelled", "cancelled", "cancelled", "scheduled"]
    else:
        assert later == [shipping] * 3
    assert Job.objects.filter(state="scheduled").count() == (2 if is_key_free else 3)


@pytest.mark.parametrize(
    ("policy", "runs_again"), [("allow_after_failure", False), ("allow", True)]
)
def test_job_whose_key_was_refused_keeps_its_policy(after_commit, policy, runs_again):
    receipt, ship = declare_rivals("types", policy)
    holder = receipt.enqueue(1)
    after_commit(ship)
    with Harness() as harness:
        harness.run_until_idle()
    Job.objects.filter(pk=holder.id).delete()
    assert ship.enqueue(1).created is runs_again


@pytest.mark.parametrize("is_key_free", [False, True])
@pytest.mark.parametrize("owner", ["bob", backwave.NOBODY])
def test_key_of_a_third_job_type_lets_no_second_owner_repeat_the_work(
    after_commit, owner, is_key_free
):
    receipt, ship = declare_rivals("types", "reject")
    holder = receipt.enqueue(1)
    after_commit(ship.options(owner="ada"))
    if is_key_free:
        Job.objects.filter(pk=holder.id).delete()
    with pytest.raises(backwave.InvalidOption, match="another owner"):
        after_commit(ship.options(owner=owner))
    assert Job.objects.filter(wire_name=ship.wire_name).count() == 1


def test_stored_fallback_key_with_an_owner_still_blocks():
    ship = declare("ship", unique=by_order, if_duplicate="reject").options(owner="ada")
    stored = ship.enqueue(1)
    key = f"{by_order(1)} (backwave: only for keys.ship of ada)"
    Job.objects.update(unique_key=key, unique_live=key)
    assert ship.enqueue(1) == stored


@pytest.mark.parametrize("separator", ["@", ":", "/", " "])
def test_key_that_ends_in_the_job_name_is_just_another_key(separator):
    ship = declare("ship", unique=by_order, if_duplicate="reject")
    ship.enqueue(f"1{separator}{ship.wire_name}")
    assert ship.enqueue(1).created


@pytest.mark.parametrize("has_rival_ended", [False, True])
def test_refused_key_does_not_repeat_finished_work(after_commit, has_rival_ended):
    ship = declare("ship", unique=by_order, if_duplicate="allow_after_failure")
    refresh = declare("refresh", unique=by_order, if_duplicate="allow")
    with Harness() as harness:
        shipped = ship.enqueue(1)
        harness.run_until_idle()
        refresh.enqueue(1)
        if has_rival_ended:
            harness.run_until_idle()
    assert after_commit(ship) == shipped


def test_rerun_is_told_of_the_other_job_without_an_exception():
    receipt, ship = (declare(name, unique=by_order, if_duplicate="allow") for name in ("a", "b"))
    with Harness() as harness:
        done = receipt.enqueue(1)
        harness.run_until_idle()
        ship.enqueue(1)
        assert done.rerun(actor="test").result == "conflict"
