"""Attempts are counted from the last progress."""

import pytest

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.checkpoints import (
    POSITION_CHECKPOINT,
    Checkpoint,
    FailureCounts,
    FailureCountTracker,
    StoredCheckpoint,
    Wait,
    WaitKind,
    event_key,
    handle_key,
    input_key,
    is_piece_of_arguments,
)
from tests.support.core.drivers import (
    IDLE,
    RETRY_WITHOUT_JITTER,
    T0,
    advance_with_idle_store,
    at,
    attempt_cancelled,
    attempt_failed,
    job,
    lease,
    reported_outcome,
    started_driver,
)

BEFORE, AFTER = (
    FailureCounts(spent=5, lost=7, crashed=2),
    FailureCounts(lost=1, has_progressed=True),
)


def corrections(count: FailureCountTracker, *saves: tuple[str, bool]) -> list[FailureCounts | None]:
    """What each save writes as used up, if anything."""
    found = []
    for name, differs in saves:
        count, before = count.after_checkpoint(name, differs=differs), count
        found.append(count.counts_to_store(before))
    return found


def test_first_progress_of_an_attempt_begins_the_count_again():
    saves = (POSITION_CHECKPOINT, True), (POSITION_CHECKPOINT, True), ("charge", True)
    assert corrections(FailureCountTracker(BEFORE), *saves) == [AFTER, None, None]


def test_position_that_is_where_the_attempt_began_is_no_progress():
    there_and_back = (
        (POSITION_CHECKPOINT, False),
        (POSITION_CHECKPOINT, True),
        (POSITION_CHECKPOINT, False),
    )
    assert corrections(FailureCountTracker(BEFORE), *there_and_back) == [None, AFTER, BEFORE]


def test_stored_answer_remains_progress_wherever_the_position_is():
    saves = (POSITION_CHECKPOINT, True), ("charge", True), (POSITION_CHECKPOINT, False)
    assert corrections(FailureCountTracker(BEFORE), *saves) == [AFTER, None, None]


def test_text_of_a_checkpoint_leaves_its_value_out():
    assert "secret" not in repr(Checkpoint("charge", '"secret"'))


@pytest.mark.parametrize(("saved", "state"), [(False, "dead_lettered"), (True, "scheduled")])
def test_failure_after_progress_is_the_first_one(saved, state):
    driver = started_driver(job(1, spent=RETRY_WITHOUT_JITTER.max_attempts - 1))
    events: list[e.Event] = [attempt_failed(1)]
    if saved:
        events.append(e.ProgressSaved(lease_id=lease(1), failure_counts=FailureCounts()))
    commands = [
        command for event in e.merge_events(events) for command in driver.step(event, now=T0)
    ]
    assert reported_outcome(commands or driver.step(IDLE, now=T0)).state == state


def test_timeout_after_progress_is_the_first_failure():
    driver = started_driver(
        job(1, spent=RETRY_WITHOUT_JITTER.max_attempts - 1, own_timeout_seconds=3.0)
    )
    driver.step(e.ProgressSaved(lease_id=lease(1), failure_counts=FailureCounts()), now=T0)
    advance_with_idle_store(driver, 3)
    outcome = reported_outcome(driver.step(attempt_cancelled(1), now=at(4)))
    assert (outcome.kind, outcome.state) == ("timed_out", "scheduled")


@pytest.mark.parametrize(("run", "is_from_outside"), [(0, True), (1, False)])
def test_checkpoint_without_a_run_is_from_outside(run, is_from_outside):
    checkpoint = StoredCheckpoint(
        id=1, name="a", value="1", size=1, version=1, saves=1, run=run, saved_at=T0
    )
    assert checkpoint.is_from_outside is is_from_outside
    assert checkpoint._replace(name=handle_key(7)).is_from_enqueue is is_from_outside
    assert not checkpoint._replace(name=event_key("paid")).is_from_enqueue


def test_progress_of_a_job_function_that_has_ended_changes_nothing():
    assert (
        started_driver().step(
            e.ProgressSaved(lease_id=lease(1), failure_counts=FailureCounts()), now=T0
        )
        == ()
    )


def test_wait_is_read_as_it_was_written():
    waits = [Wait(WaitKind.EVENT, "é ok", T0), Wait(WaitKind.GATHER, "parts")]
    assert [Wait.decode(wait.encode()) for wait in waits] == waits
    assert [Wait.decode(text) for text in ("", "1", '["other", "x", null]')] == [None] * 3


def test_waits_of_one_name_have_different_checkpoints():
    assert len({event_key("x"), *(kind.key("x") for kind in WaitKind)}) == 4


def test_only_an_input_without_a_label_holds_arguments():
    assert is_piece_of_arguments(input_key(3))
    others = [input_key(3, label="replies "), handle_key(3), event_key("3")]
    assert not any(map(is_piece_of_arguments, others))
