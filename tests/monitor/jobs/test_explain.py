"""Why a job does not run: all that is in its way, the decisive thing first."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import override_settings

import backwave_django as backwave
from backwave_django import monitor
from tests.support.factories import (
    MINUTE,
    SECOND,
    T0,
    DependencyFactory,
    JobFactory,
    LeaseFactory,
    LimitFactory,
    OutcomeFactory,
    PumpFactory,
    QueueFactory,
    uuid7,
)

pytestmark = pytest.mark.django_db

GONE = T0 - timedelta(hours=1)


def codes(job, *, clock=T0):
    return [reason.code for reason in monitor.explain_job_state(job, clock=clock)]


def first(job, *, clock=T0):
    return monitor.explain_job_state(job, clock=clock)[0].text


def test_due_job_with_a_pump_that_knows_it_is_claimable():
    PumpFactory.create()
    job = JobFactory.create()
    (reason,) = monitor.explain_job_state(job, clock=T0)
    assert (reason.code, reason.blocks) == ("claimable", False)


@pytest.mark.database("postgresql")
def test_role_that_may_read_only_our_tables_gets_the_reasons():
    handle = backwave.JobHandle(JobFactory.create().pk)
    role = f"{connection.settings_dict['NAME']}_reader"
    tables = [name for name in connection.introspection.table_names() if "backwave" in name]
    with connection.cursor() as cursor:  # The test's rollback undoes all three.
        cursor.execute(f"CREATE ROLE {role}")
        cursor.execute(f"GRANT SELECT ON {', '.join(tables)} TO {role}")
        cursor.execute(f"SET LOCAL ROLE {role}")
    assert handle.explain()


def test_due_job_with_a_share_says_that_it_takes_turns():
    pump = PumpFactory.create(pool_size=1)
    job = JobFactory.create(share="acme")
    assert codes(job) == ["claimable", "share"]
    LeaseFactory.create(pump_id=pump.pk)
    assert codes(job) == ["busy", "share"]
    assert monitor.explain_job_state(job, clock=T0)[1].text == (
        "Share acme takes turns with the other jobs in queue default."
    )
    assert codes(JobFactory.create(share="acme", due_at=T0 + MINUTE)) == ["not_due"]


def test_job_behind_others_in_every_slot_says_so():
    pumps = [PumpFactory.create(pool_size=1), PumpFactory.create(pool_size=1)]
    LeaseFactory.create(pump_id=pumps[0].pk)
    job = JobFactory.create()
    assert codes(job) == ["claimable"]
    LeaseFactory.create(pump_id=pumps[1].pk)
    assert codes(job) == ["busy"]
    assert first(job) == (
        "All 2 slots for queue default are busy. "
        "Wait, or start another pump: python manage.py runpumps --group default"
    )


def test_job_that_is_not_due_says_when_it_is():
    PumpFactory.create()
    job = JobFactory.create(due_at=T0 + 5 * MINUTE)
    assert codes(job) == ["not_due"]
    assert first(job) == "The job is due in 5 min (12:05 p.m.)."


def test_time_of_another_day_has_its_date():
    PumpFactory.create()
    job = JobFactory.create(due_at=T0 + 24 * 60 * MINUTE)
    assert first(job) == f"The job is due in 1 day (June {T0.day + 1}, {T0.year}, noon)."


def test_job_that_waits_after_a_failure_names_the_error_but_not_its_message():
    PumpFactory.create()
    job = JobFactory.create(run=1, spent=1, due_at=T0 + MINUTE)
    OutcomeFactory.create(job=job, message="secret")
    assert first(job).startswith("Attempt 1 failed (TimeoutError).")
    assert "secret" not in first(job)


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("snoozed", "The job snoozed itself. It is due in 1 min ("),
        ("unroutable", "No pump has been able to run this job yet."),
    ],
)
def test_job_that_waits_without_a_failure_says_why(kind, words):
    PumpFactory.create()
    job = JobFactory.create(run=1, due_at=T0 + MINUTE)
    OutcomeFactory.create(job=job, kind=kind, error_class=None)
    assert words in first(job)


def test_paused_queue_is_named_with_who_when_why_and_until():
    PumpFactory.create()
    QueueFactory.create(
        name="default",
        paused=True,
        paused_at=T0 - MINUTE,
        paused_until=T0 + MINUTE,
        paused_by="ops",
        pause_reason="vendor outage",
    )
    job = JobFactory.create()
    assert codes(job) == ["paused"]
    assert first(job) == (
        "Queue default is paused. ops paused it 1 min ago (11:59 a.m.). "
        "Reason: “vendor outage”. The pause ends in 1 min (12:01 p.m.)."
    )


def test_all_that_is_in_the_way_is_listed_in_the_order_of_a_claim():
    QueueFactory.create(name="default", paused=True)
    LimitFactory.create(key="queue:default", limit=1)
    LeaseFactory.create(pump_id=uuid7(1))
    job = JobFactory.create(due_at=T0 + MINUTE)
    assert codes(job) == ["not_due", "paused", "limit", "no_pump"]


def test_full_limit_of_a_key_is_reported():
    PumpFactory.create()
    LimitFactory.create(key="gateway", limit=1)
    LeaseFactory.create(limit_key="gateway")
    assert codes(JobFactory.create(limit_key="gateway")) == ["limit"]
    assert codes(JobFactory.create(limit_key="other")) == ["claimable"]


def test_full_limits_name_the_jobs_that_hold_them():
    PumpFactory.create()
    LimitFactory.create(key="queue:default", limit=1)
    LimitFactory.create(key="gateway", limit=7)
    held = [LeaseFactory.create(limit_key="gateway").job_id for _ in range(7)]
    of_queue, of_key = monitor.explain_job_state(JobFactory.create(limit_key="gateway"), clock=T0)
    named = f"Held by {', '.join(map(str, held[:5]))} and others. Set by an operator."
    assert of_queue.text == f"Queue default is at its limit: 7 of 1 jobs are running. {named}"
    assert of_key.text == f"Limit key gateway is at its limit: 7 of 7 jobs are running. {named}"


def test_limit_of_zero_is_held_by_nobody():
    PumpFactory.create()
    LimitFactory.create(key="queue:default", limit=0)
    assert first(JobFactory.create()) == (
        "Queue default is at its limit: 0 of 0 jobs are running. Set by an operator."
    )


def test_no_pump_at_all_is_reported_with_the_command():
    with override_settings(BACKWAVE={"GROUPS": {"post": {"QUEUES": ["mail"]}}}):
        text = first(JobFactory.create(queue="mail"))
    assert text == "No pump is running. Start one: python manage.py runpumps --group post"


def test_pump_of_other_queues_does_not_help():
    PumpFactory.create(queues=["other"])
    assert codes(JobFactory.create()) == ["no_pump"]
    assert "No pump serves queue default." in first(JobFactory.create())


@pytest.mark.parametrize("known", [{}, {"shop.send_receipt": 1}])
def test_pump_that_does_not_know_the_type_in_that_version_does_not_help(known):
    PumpFactory.create(wire_names=known)
    job = JobFactory.create(payload_version=2)
    assert codes(job) == ["unknown_type"]
    assert "can run shop.send_receipt version 2." in first(job)


def test_passed_deadline_comes_first():
    PumpFactory.create()
    assert codes(JobFactory.create(deadline=T0 - SECOND)) == ["deadline"]


def test_awaiting_job_names_its_parents_and_their_states():
    edge = DependencyFactory.create(parent__wire_name="shop.charge")
    DependencyFactory.create(child=edge.child, settled=True)
    assert codes(edge.child) == ["parent"]
    assert first(edge.child) == (
        f"The job is waiting for parent shop.charge {edge.parent_id} (scheduled)."
    )


def test_awaiting_job_whose_parent_is_gone_says_so():
    edge = DependencyFactory.create()
    edge.parent.delete()
    assert f"Parent job {edge.parent_id} no longer exists." in first(edge.child)


def test_awaiting_job_without_open_edges_waits_for_the_sweep():
    assert codes(JobFactory.create(state="awaiting")) == ["unsettled"]


def test_running_job_names_its_pump_but_no_lease_that_is_being_renewed():
    lease = LeaseFactory.create(pump_id=PumpFactory.create(hostname="web-7", pid=7).pk)
    assert codes(lease.job) == ["running"]
    assert "web-7:7" in first(lease.job)
    assert first(lease.job).endswith("for 10 s.")


def test_lost_lease_says_when_the_job_comes_back():
    lease = LeaseFactory.create(pump_id=PumpFactory.create(seen_at=GONE).pk)
    assert codes(lease.job) == ["pump_gone"]
    assert codes(lease.job, clock=T0 + MINUTE) == ["lapsed"]
    assert codes(JobFactory.create(state="leased")) == ["no_lease"]


def test_pump_that_shuts_down_still_runs_its_jobs():
    lease = LeaseFactory.create(pump_id=PumpFactory.create(health="draining").pk)
    assert codes(lease.job) == ["running"]


def test_lease_of_a_purged_pump_is_lost_too():
    assert codes(LeaseFactory.create(pump_id=uuid7(1)).job) == ["pump_gone"]


def test_running_job_that_was_asked_to_stop_says_so():
    assert codes(LeaseFactory.create(cancel_requested=True).job) == ["running", "cancel_requested"]


def test_victim_and_killer_of_a_process_are_told_apart():
    PumpFactory.create()
    victim = JobFactory.create(run=1, lost=1)
    OutcomeFactory.create(job=victim, kind="lapsed", finished_at=T0 - 5 * MINUTE)
    assert codes(victim) == ["claimable", "lost"]
    text = monitor.explain_job_state(victim, clock=T0)[1].text
    assert text.startswith("The process that ran this job was lost 5 min ago")
    assert "did not count as an attempt" in text
    killer = JobFactory.create(run=2, spent=1, crashed=1, due_at=T0 + MINUTE)
    OutcomeFactory.create(job=killer, run=2, kind="crashed")
    assert codes(killer) == ["not_due", "crashed"]
    assert "killed its own process" in monitor.explain_job_state(killer, clock=T0)[1].text
    dead = JobFactory.create(state="dead_lettered", cause="crashed", run=4, spent=3, crashed=3)
    assert "killed its own process (3 times in a row)" in first(dead)
    saved = JobFactory.create(state="succeeded", run=2)
    OutcomeFactory.create(job=saved, kind="lapsed")
    assert codes(saved) == ["ended", "lost"]


@pytest.mark.parametrize("counts", [{}, {"at_most_once": True, "interrupted": 12}])
def test_interrupted_job_asks_for_a_look_before_it_starts_again(counts):
    cut = JobFactory.create(state="dead_lettered", cause="interrupted", run=1, **counts)
    assert "Check what it has done before you requeue it." in first(cut)


def test_ended_job_says_how_it_ended():
    dead = JobFactory.create(state="dead_lettered", spent=3, run=3)
    OutcomeFactory.create(job=dead, attempt=3, message="secret")
    assert first(dead) == (
        "The job is dead-lettered after 3 attempts: no attempts left. "
        "The last attempt raised TimeoutError."
    )
    assert first(JobFactory.create(state="succeeded", run=2, spent=1)) == (
        "The job succeeded on attempt 2."
    )
    assert first(JobFactory.create(state="cancelled")) == "An operator cancelled the job."


def test_job_that_a_parent_took_along_names_the_parent():
    child = JobFactory.create(state="cancelled", cause="parent")
    dead = JobFactory.create(wire_name="shop.charge", state="dead_lettered")
    for parent in (JobFactory.create(state="succeeded"), dead, gone := JobFactory.create()):
        DependencyFactory.create(child=child, parent=parent, settled=True)
    gone_id = gone.pk
    gone.delete()
    assert [reason.text for reason in monitor.explain_job_state(child, clock=T0)] == [
        "The job was cancelled because a parent did not succeed.",
        f"Parent shop.charge {dead.pk} did not succeed (dead-lettered).",
        f"Parent job {gone_id} no longer exists.",
    ]


def test_replaced_job_names_the_one_that_replaced_it():
    old = JobFactory.create(state="cancelled", cause="superseded", unique_key="receipt:42")
    new = JobFactory.create(unique_key="receipt:42")
    assert codes(old) == ["ended", "duplicate"]
    assert f"Job {new.pk} replaced this one." in monitor.explain_job_state(old, clock=T0)[1].text
    new.delete()
    assert codes(old) == ["ended"]


def test_cause_of_a_later_version_is_shown_as_it_is():
    assert monitor.cause_label("eaten") == "eaten"


def test_percent_sign_in_an_error_class_is_only_text():
    job = JobFactory.create(state="dead_lettered", spent=1, run=1)
    OutcomeFactory.create(job=job, error_class="100%s")
    assert "raised 100%s." in first(job)


def test_a_job_type_that_pumps_do_not_import_says_where_to_import_it():
    PumpFactory.create(wire_names={})
    text = first(JobFactory.create(wire_name="why.declared_here"))
    assert "they do not import tests.monitor.jobs.test_explain, which declares it." in text
    known = first(JobFactory.create(wire_name="shop.charge"))
    assert known.endswith("Then restart the pumps.")


def test_a_newer_version_says_which_one_the_workers_know():
    PumpFactory.create(wire_names={"why.declared_here": 1})
    text = first(JobFactory.create(wire_name="why.declared_here", payload_version=2))
    assert "The workers know only version 1." in text
    assert "import" not in text


def test_a_task_needs_no_pump_that_lists_it():
    PumpFactory.create(wire_names={})
    assert codes(JobFactory.create(wire_name="tests.support.tasks.declared.add")) == ["claimable"]


@backwave.job("why.declared_here")
def declared_here() -> None:
    """A job type in a module that no process looks for jobs in."""
