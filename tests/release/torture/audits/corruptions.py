"""Corruptions of valid evidence, listed by the invariant that each must violate."""

from backwave_django.core.lifecycle.interruptions import MAX_BLAMELESS_INTERRUPTIONS
from backwave_django.jobs.tags import RERUN_OF_TAG
from tests.release.torture.audits.evidence import JobEnd
from tests.release.torture.audits.evidence_builder import (
    add_bulk_action,
    repeat_remembered_call,
    restart_at_most_once_job,
    write_row_twice,
)
from tests.support.builders import MINUTE, T0


def _succeeded_without_a_run(scene):
    scene.add_outcome("late", "succeeded", None, "succeeded", "succeeded")


def _call_mixes_shops(scene):
    scene.add_entry("call.started", shop=1, items=[[2, "return"]], runs=[["parent", 1]])


def _shared_call_ends_job(scene):
    scene.add_job("blameless", ("failed", 1, "dead_lettered", "failed"))
    items, runs = [[1, "return"], [1, "fail"]], [["blameless", 1], ["other", 1]]
    scene.add_entry("call.started", shop=1, items=items, runs=runs)


def _line_overlaps(scene):
    scene.add_job("first", ("failed", 1, "scheduled"), unique_key="line-1")
    scene.add_job("second", ("succeeded", 1, "succeeded", "succeeded"), unique_key="line-1")
    scene.add_outcome("first", "succeeded", 2, "succeeded", "succeeded")


def _line_out_of_order(scene):
    for name in ("first", "second"):
        scene.add_job(name, unique_key="line-1")
    for name in ("second", "first"):
        scene.add_outcome(name, "succeeded", 1, "succeeded", "succeeded")


def _change_dropped(scene):
    scene.add_entry("change.ran", key="k", number=1)
    scene.add_entry("change.committed", key="k", number=2, job="parent")


def _event_lost(scene):
    scene.add_entry("event.sent", job="parent", value="yes", result="done")
    scene.add_entry("wait.answered", job="parent", value=None)


def _rerun_not_logged(scene):
    scene.jobs["child"]["tags"][RERUN_OF_TAG] = "parent"


def _rerun_at_another_time(scene):
    scene.add_job("copy", tags={RERUN_OF_TAG: "parent"}, scheduled_for=T0)


def _dropped_event_seen(scene):
    scene.add_entry("approval.dropped", job="parent", run=1)
    scene.add_entry("approval.denied", job="parent", run=2)


def _woke_early(scene):
    scene.add_entry("wait.slept", job="parent", early=1)


def _gathered_a_running_job(scene):
    scene.add_entry("wait.gathered", job="parent", states=["succeeded", "leased"])


def _expired_after_success(scene):
    scene.add_outcome("parent", "expired", None, "expired", "expired")


def _run_twice(scene):
    scene.add_outcome("again", "failed", 4, "scheduled")


def _run_number_decreases(scene):
    scene.outcomes["again"][0]["run"] = 3


def _claim_forgotten(scene):
    scene.jobs["child"]["run"] = 2


def _spent_by_a_snooze(scene):
    scene.jobs["again"]["spent"] = 1


def _attempt_not_counted(scene):
    scene.outcomes["again"][1]["attempt"] = 1


def _spent_too_much(scene):
    scene.jobs["failing"]["max_attempts"] = 0


def _ended_twice(scene):
    scene.add_outcome("parent", "succeeded", 2, "succeeded", "succeeded")


def _revived_without_requeue(scene):
    scene.actions[0]["result"] = "refused"


def _changed_after_its_end(scene):
    scene.jobs["failing"].update(state="succeeded", cause="succeeded")


def _without_a_cause(scene):
    scene.jobs["parent"]["cause"] = None


def _live_job_with_end_time(scene):
    scene.add_job("alive", terminal_at=T0)


def _leased_without_lease(scene):
    scene.add_job("held", state="leased", run=1)


def _lease_of_an_ended_job(scene):
    scene.leases.append({"job_id": "parent", "run": 1})


def _two_leases(scene):
    scene.add_job("held", state="leased", run=1)
    scene.leases += [{"job_id": "held", "run": 1}] * 2


def _lease_without_a_job(scene):
    scene.leases.append({"job_id": "nobody", "run": 1})


def _key_kept(scene):
    scene.jobs["keyed"]["unique_live"] = "after-failure-1"


def _key_released_too_early(scene):
    scene.add_job("live", unique_key="after-failure-2")


def _two_successes_of_a_key(scene):
    ends = ("succeeded", 1, "succeeded", "succeeded")
    scene.add_job("second", ends, unique_key="after-failure-1")


def _rejected_duplicate_exists(scene):
    for name in ("one", "two"):
        scene.add_job(name, ("gave_up", 1, "dead_lettered", "gave_up"), unique_key="reject-1")


def _awaiting_for_ever(scene):
    scene.add_job("waiting", state="awaiting", pending_parents=1)
    scene.add_edge("parent", "waiting")["settled"] = False


def _scheduled_for_ever(scene):
    scene.add_job("waiting")


def _edge_counted_twice(scene):
    scene.add_edge("again", "child")["settled"] = False


def _edge_forgotten(scene):
    scene.edges[0]["settled"] = False
    scene.jobs["child"]["pending_parents"] = 1


def _ran_before_its_parent_ended(scene):
    scene.add_edge("again", "child")


def _ran_after_its_parent_failed(scene):
    scene.add_edge("failing", "child")


def _cancelled_by_nobody(scene):
    scene.actions = [row for row in scene.actions if row["target"] != "stopped"]


def _cancelled_itself_without_saying_so(scene):
    scene.add_job("self", ("cancelled", 1, "cancelled", "job"))


def _cancel_request_forgotten(scene):
    scene.outcomes["asked"][0].update(state="dead_lettered", cause="failed", kind="failed")


def _expired_after_it_ran(scene):
    scene.add_entry("body.started", job="late", run=1, queue="plain")


def _started_in_quarantining_run(scene):
    scene.add_entry("body.started", job="alien", run=2, queue="plain")


def _output_of_a_failure(scene):
    scene.jobs["failing"]["output"] = "1"


def _output_of_another_run(scene):
    scene.jobs["again"]["output"] = '{"run":1}'


def _tag_of_an_expired_lease(scene):
    scene.jobs["again"]["tags"]["r2"] = "1"


def _run_by_pump_of_other_queue(scene):
    scene.pumps["pump"]["queues"] = ["other"]


def _scheduled_run_enqueued_twice(scene):
    scene.jobs["tick-1"]["scheduled_for"] = T0


def _retry_beside_timed_out_run(scene):
    ends = (("timed_out", 1, "scheduled"), ("succeeded", 2, "succeeded", "succeeded"))
    job = scene.add_job("overrunning", *ends, unique_key="reject-overrunning")
    scene.outcomes["overrunning"][0]["finished_at"] = job["created_at"]
    scene.add_entry("body.returned", at=1.0, job="overrunning", run=1)


def _scheduled_runs_overlap(scene):
    scene.jobs["tick-0"]["terminal_at"] = T0 + MINUTE


def _commit_lost(scene):
    scene.add_entry("enqueue.asked", label="lost")
    scene.add_entry("enqueue.committed", label="lost", job="lost", created=True)


def _answered_with_anothers_id(scene):
    scene.add_entry("enqueue.committed", label="t-parent", job="child", created=True)


def _bulk_in_part(scene):
    scene.add_entry("enqueue.asked", label="bulk", bulk=2)
    scene.add_job("half", ("gave_up", 1, "dead_lettered", "gave_up"), tags={"label": "bulk"})


def _rolled_back_job_exists(scene):
    scene.add_entry("enqueue.rolled_back", label="t-parent")


def _nobody_asked_for_it(scene):
    scene.add_job("stray", ("gave_up", 1, "dead_lettered", "gave_up"), tags={"label": "stray"})


def _started_without_a_claim(scene):
    scene.add_entry("body.started", job="parent", run=2, queue="plain")


def _started_twice_in_one_run(scene):
    scene.add_entry("body.started", job="parent", run=1, queue="plain")


def _started_without_a_job(scene):
    scene.add_entry("body.started", job="nobody", run=1, queue="plain")


def _success_without_a_start(scene):
    scene.entries = [e for e in scene.entries if e.data.get("job") != "parent"]


def _action_without_a_row(scene):
    scene.actions.pop()


def _row_without_an_action(scene):
    scene.actions.append({**scene.actions[0], "reason": "op-99"})


def _row_with_another_result(scene):
    scene.actions[1]["result"] = "refused"


def _sum_with_another_result(scene):
    add_bulk_action(scene)["after"] = {"done": 1, "gone": 1}


def _claimed_while_paused(scene):
    for entry in scene.entries:
        if entry.data.get("action") == "resume" and entry.kind == "operator.asked":
            scene.entries.remove(entry)
            break
    scene.add_entry("operator.asked", at=20.0, label="op-9", action="resume", targets=["plain"])
    scene.add_entry("watch.lease", queue="plain", acquired=15.0, seen=19.9)


def _late_job_of_a_closed_owner_started(scene):
    scene.add_job("late", ("succeeded", 1, "succeeded", "succeeded"))
    scene.add_entry("owner.late", job="late")


def _answered_after_a_minute(scene):
    scene.add_entry("operator.asked", at=30.0, label="", action="resume", targets=["plain"])
    scene.add_entry("operator.failed", at=90.0, label="", error="an outage")


def _dead_letter_not_observed(scene):
    observer = next(name for name, end in scene.observed_ends.items() if end.job_id == "failing")
    for rows in (scene.observed_ends, scene.jobs, scene.outcomes):
        del rows[observer]


def _dead_letter_observed_twice(scene):
    scene.add_observer_job(
        next(end for end in scene.observed_ends.values() if end.job_id == "failing")
    )


def _success_observed(scene):
    scene.add_observer_job(JobEnd("parent", "succeeded", "succeeded", 1, 1))


def _observed_before_its_end(scene):
    scene.add_observer_job(JobEnd("failing", "dead_lettered", "failed", 2, 2))


def _wrong_job_type_observed(scene):
    scene.jobs["failing"]["wire_name"] = "torture.tick"


def _observers_own_end_observed(scene):
    observer = next(iter(scene.observed_ends))
    scene.add_observer_job(JobEnd(observer, "dead_lettered", "gave_up", 1, 1))


def _observer_without_a_tag(scene):
    scene.jobs[next(iter(scene.observed_ends))]["tags"] = {"r1": "1"}


def _plain_job_with_observer_tag(scene):
    scene.jobs["parent"]["tags"]["backwave.observes"] = "failing"


def _seen_by_the_watcher(scene):
    scene.add_entry("watch.broke", id="limit-never-exceeded", detail="4 leases")


def _pump_halted(scene):
    scene.add_entry("pump.broke", name="pump-1", how="it ended with 3")


def _enqueue_raised(scene):
    scene.add_entry("enqueue.broke", error="IntegrityError")


def _deadlock(scene):
    scene.server_log += "2040-01-01 ERROR:  deadlock detected\n"


def innodb_deadlock(scene, tables=("backwave_lock", "backwave_lease")):
    scene.server_log += "[Note] InnoDB: Transactions deadlock detected, dumping information.\n"
    for table in tables:
        scene.server_log += (
            f"RECORD LOCKS index PRIMARY of table `shop`.`{table}` trx id 7"
            " lock_mode X locks gap before rec insert intention waiting\n"
        )
    scene.server_log += "*** WE ROLL BACK TRANSACTION (1)\n"


def _server_complains(scene):
    scene.server_log += "2040-01-01 ERROR:  division by zero\n"


def _harmless_job_recorded_as_crashed(scene):
    scene.outcomes["again"][0]["kind"] = "crashed"


def _released_without_end(scene):
    runs = range(1, MAX_BLAMELESS_INTERRUPTIONS + 1)
    scene.add_job("looping", *(("released", run, "scheduled") for run in runs))
    for run in runs:
        scene.add_entry("body.started", job="looping", run=run, queue="plain")


def _failed_before_it_started(scene):
    scene.add_job("locked-out", ("output_refused", 1, "dead_lettered", "output_refused"))


CORRUPTIONS = {
    "call-mixes-nothing": [_call_mixes_shops],
    "shared-call-ends-no-job": [_shared_call_ends_job],
    "repeats-bounded": (_released_without_end,),
    "unstarted-unspent": (_failed_before_it_started,),
    "only-killers-crash": (_harmless_job_recorded_as_crashed,),
    "legal-transition": (_succeeded_without_a_run, _expired_after_success),
    "one-outcome-per-run": (_run_twice, _claim_forgotten),
    "run-monotonic": (_run_number_decreases,),
    "unspent-release": (_spent_by_a_snooze, _attempt_not_counted),
    "spent-ceiling": (_spent_too_much,),
    "terminal-stable": (_ended_twice, _revived_without_requeue, _changed_after_its_end),
    "terminal-stamped": (_without_a_cause, _live_job_with_end_time),
    "lease-iff-leased": (_leased_without_lease, _lease_of_an_ended_job, _lease_without_a_job),
    "no-double-lease": (_two_leases,),
    "unique-key-holds": (
        _key_kept,
        _key_released_too_early,
        _two_successes_of_a_key,
        _rejected_duplicate_exists,
    ),
    "no-orphan-awaiting": (_awaiting_for_ever,),
    "every-job-terminates": (_scheduled_for_ever,),
    "edge-settled-once": (_edge_counted_twice, _edge_forgotten, _ran_before_its_parent_ended),
    "cascade-complete": (_ran_after_its_parent_failed,),
    "cancel-has-cause": (_cancelled_by_nobody, _cancelled_itself_without_saying_so),
    "cancel-never-lost": (_cancel_request_forgotten,),
    "expired-never-ran": (_expired_after_it_ran,),
    "quarantining-run-ran-no-body": (_started_in_quarantining_run,),
    "return-value-only-on-success": (_output_of_a_failure,),
    "stale-outcome-inert": (_output_of_another_run, _tag_of_an_expired_lease),
    "only-served-queues": (_run_by_pump_of_other_queue,),
    "tick-minted-once": (_scheduled_run_enqueued_twice,),
    "at-most-once-never-restarted": (restart_at_most_once_job,),
    "lock-outlasts-function": (_retry_beside_timed_out_run,),
    "no-overlap-at-mint": (_scheduled_runs_overlap,),
    "committed-job-exists": (_commit_lost, _answered_with_anothers_id, _bulk_in_part),
    "rolled-back-job-is-not": (_rolled_back_job_exists, _nobody_asked_for_it),
    "row-written-once": (write_row_twice,),
    "answer-kept-once": (repeat_remembered_call,),
    "body-has-claim": (
        _started_without_a_claim,
        _started_twice_in_one_run,
        _started_without_a_job,
        _success_without_a_start,
    ),
    "audit-complete": (
        _action_without_a_row,
        _row_without_an_action,
        _row_with_another_result,
        _sum_with_another_result,
    ),
    "line-in-order": (_line_overlaps, _line_out_of_order),
    "last-change-runs": (_change_dropped,),
    "event-one-result": (_event_lost,),
    "rerun-copied-once": (_rerun_not_logged,),
    "rerun-is-faithful": (_rerun_at_another_time,),
    "dropped-event-unseen": (_dropped_event_seen,),
    "sleep-never-short": (_woke_early,),
    "gather-waits-for-all": (_gathered_a_running_job,),
    "paused-never-claimed": (_claimed_while_paused,),
    "closed-owner-never-started": (_late_job_of_a_closed_owner_started,),
    "nobody-waits-for-ever": (_answered_after_a_minute,),
    "observer-exactly-once": (
        _dead_letter_not_observed,
        _dead_letter_observed_twice,
        _success_observed,
        _observed_before_its_end,
        _wrong_job_type_observed,
    ),
    "observers-end-untold": (_observers_own_end_observed,),
    "observer-is-marked": (_observer_without_a_tag, _plain_job_with_observer_tag),
    "limit-never-exceeded": (_seen_by_the_watcher,),
    "pumps-go-on": (_pump_halted,),
    "clients-see-outages-only": (_enqueue_raised,),
    "no-deadlock": (_deadlock, innodb_deadlock),
    "server-has-no-complaint": (_server_complains,),
}
