"""The audit finds what it is there to find: in evidence that was spoilt by hand."""

import pytest

from tests.release.torture import logs
from tests.release.torture.audits import corruptions
from tests.release.torture.audits.audit import CHECKS, find_violations, summarize_violations
from tests.release.torture.audits.evidence_builder import (
    EvidenceBuilder,
    add_bulk_action,
    build_valid_evidence,
)
from tests.support.builders import SECOND, T0


def broken(scene: EvidenceBuilder) -> set[str]:
    return {violation.id for violation in find_violations(scene.build())}


def test_action_on_several_jobs_is_summed_up():
    scene = build_valid_evidence()
    add_bulk_action(scene)
    assert find_violations(scene.build()) == []


def test_a_run_that_kept_every_promise_has_no_violation():
    assert find_violations(build_valid_evidence().build()) == []


@pytest.mark.parametrize(
    ("invariant", "spoil"),
    [
        pytest.param(
            invariant, spoil, id=f"{invariant}: {spoil.__name__.replace('_', ' ').strip()}"
        )
        for invariant, ways in corruptions.CORRUPTIONS.items()
        for spoil in ways
    ],
)
def test_what_was_spoilt_is_found_under_its_invariant(invariant, spoil):
    scene = build_valid_evidence()
    spoil(scene)
    assert invariant in broken(scene)


def test_claim_that_was_sent_during_a_pause_may_arrive_after_it():
    scene = build_valid_evidence()
    (claim_while_paused,) = corruptions.CORRUPTIONS["paused-never-claimed"]
    claim_while_paused(scene)
    scene.entries[-1].data["seen"] = 20.1
    assert "paused-never-claimed" not in broken(scene)


@pytest.mark.parametrize("has_waited", [True, False])
def test_a_requeued_job_must_wait_for_a_newer_job_in_its_line(has_waited):
    scene, success = EvidenceBuilder(), ("succeeded", 2, "succeeded", "succeeded")
    scene.add_job("requeued", ("failed", 1, "dead_lettered", "failed"))
    scene.add_job("newer")
    for name in ("newer", "requeued") if has_waited else ("requeued", "newer"):
        scene.add_outcome(name, *success)
    scene.add_edge("newer", "requeued", "on_any_terminal")["kind"] = "line"
    assert ("edge-settled-once" not in broken(scene)) == has_waited


@pytest.mark.parametrize("has_started", [True, False])
@pytest.mark.parametrize("crashes", [1, 2])
def test_a_killed_process_explains_only_one_crash(crashes, has_started):
    scene = EvidenceBuilder()
    for name in map(str, range(crashes)):
        scene.add_job(name, ("crashed", 1, "scheduled"))
        if has_started:
            scene.add_entry("body.started", job=name, run=1, queue="plain")
    scene.add_entry("process.killed", pid=1)
    assert ("only-killers-crash" in broken(scene)) == (crashes > 1)


def test_no_check_is_left_out_by_the_spoilt_scenes():
    silent = set(CHECKS)
    for ways in corruptions.CORRUPTIONS.values():
        for spoil in ways:
            scene = build_valid_evidence()
            spoil(scene)
            evidence = scene.build()
            silent -= {check for check in silent if any(True for _ in check(evidence))}
    assert silent == set()


def test_summary_says_how_often_and_shows_cases():
    scene = build_valid_evidence()
    corruptions._scheduled_for_ever(scene)
    corruptions._deadlock(scene)
    lines = summarize_violations(find_violations(scene.build()))
    assert lines[0] == "every-job-terminates: 1"
    assert "deadlock detected" in lines[-1]


def test_deadlock_on_a_key_after_a_rollback_is_only_counted():
    scene = build_valid_evidence()
    corruptions.innodb_deadlock(scene, tables=["backwave_lock"] * 2)
    assert broken(scene) == set()
    assert logs.count_allowed_deadlocks(scene.build()) == {"deadlocks on keys after a rollback": 1}


def test_a_job_may_end_by_its_deadline_after_it_has_run():
    scene = build_valid_evidence()
    ends = (("failed", 1, "scheduled"), ("expired", None, "dead_lettered", "expired"))
    scene.add_job("overdue", *ends)
    assert broken(scene) == set()


def test_a_leased_job_that_lost_its_lease_was_put_back_without_a_run():
    scene = build_valid_evidence()
    scene.add_job("put-back", ("released", None, "scheduled"))
    scene.add_outcome("put-back", "succeeded", 2, "succeeded", "succeeded")
    assert broken(scene) == set()
    scene.jobs["tick-1"]["created_at"] = T0 + SECOND
    assert broken(scene) == set()
