"""How waits and markers are stored, and which wait or step an operator means."""

from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest

from backwave_django.core.bounds import MAX_CHECKPOINT_NAME_CHARS
from backwave_django.core.lifecycle.checkpoints import (
    ALL_WAITS_CHECKPOINT,
    POSITION_CHECKPOINT,
    WAITING_CHECKPOINT,
    ReplayMarker,
    StoredCheckpoint,
    Wait,
    WaitKind,
    checkpoints_to_delete_from_step,
    choose_wait_to_end,
    decode_wait_deadline,
    decode_waits,
    encode_wait_deadline,
    encode_waits,
    event_key,
    find_unused_gather_snapshots,
    requeue_from_step_problem,
    requeue_start_audit_fields,
)

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
NAP = Wait(WaitKind.SNOOZE, "nap", NOON)
APPROVAL = Wait(WaitKind.EVENT, "approval", NOON)
PARCELS = Wait(WaitKind.GATHER, "parcels", part=UUID(int=1))


def saved(number, name, *, run=1, minute=0):
    return StoredCheckpoint(number, name, "", 0, 1, 1, run, NOON + timedelta(minutes=minute))


def test_marks_of_long_names_fit_their_column_and_stay_apart():
    keys = {ReplayMarker.RAISED.key("x" * MAX_CHECKPOINT_NAME_CHARS + end) for end in "ab"}
    assert [len(key) for key in keys] == [MAX_CHECKPOINT_NAME_CHARS] * 2
    assert ReplayMarker.PARTS.key("pack", 2) == "ctx.parts 2 pack"


def test_several_waits_come_back_and_older_releases_see_the_event():
    stored = encode_waits([NAP, APPROVAL, PARCELS])
    assert decode_waits(stored) == (NAP, APPROVAL, PARCELS)
    assert Wait.decode(stored[WAITING_CHECKPOINT]) == APPROVAL


def test_damaged_rows_hold_no_wait_and_no_end():
    assert decode_waits({ALL_WAITS_CHECKPOINT: "[1]"}) == ()
    assert [decode_wait_deadline(text) for text in (encode_wait_deadline(NOON), "1", "soon")] == [
        NOON,
        None,
        None,
    ]


@pytest.mark.parametrize(
    ("waits", "name", "chosen"),
    [
        ([NAP, PARCELS], None, NAP),
        ([NAP, APPROVAL], "approval", APPROVAL),
        ([NAP, APPROVAL], None, "name one of its waits: 'nap', 'approval'"),
        ([NAP], "typo", "name one of its waits: 'nap'"),
        ([PARCELS], None, "the job is not sleeping or waiting for an event"),
    ],
)
def test_an_operator_ends_the_only_wait_or_the_named_one(waits, name, chosen):
    assert choose_wait_to_end(waits, name) == chosen


def test_a_requeue_starts_from_a_saved_step_that_the_position_has_not_passed():
    step = saved(2, "charge", minute=1)
    assert requeue_from_step_problem("charge", [saved(1, POSITION_CHECKPOINT), step]) is None
    assert "moved on" in requeue_from_step_problem(
        "charge", [saved(1, POSITION_CHECKPOINT, minute=2), step]
    )
    assert "no step 'ship'" in requeue_from_step_problem("ship", [step])


def test_the_operator_log_keeps_where_a_job_starts():
    starts = [(True, None), (False, "ship"), (False, None)]
    found = [
        requeue_start_audit_fields(from_beginning=first, from_step=step) for first, step in starts
    ]
    assert found == [{"from_beginning": True}, {"from_step": "ship"}, {}]


def test_one_wait_needs_one_row():
    assert encode_waits([NAP]) == {WAITING_CHECKPOINT: NAP.encode()}


def test_a_requeue_from_a_timeout_keeps_what_was_saved_beside_the_wait():
    asked = WaitKind.EVENT.key("approval")
    rows = [saved(1, "ask"), saved(2, asked), saved(3, "remind"), saved(4, event_key("approval"))]
    first, names = checkpoints_to_delete_from_step("approval", rows)
    assert (first, asked in names, "remind" in names) == (4, True, False)
    assert checkpoints_to_delete_from_step("remind", rows)[0] == 3


def test_a_snapshot_is_unused_until_a_step_or_position_follows_it():
    gather, pieces = WaitKind.GATHER.key("a"), [ReplayMarker.PARTS.key("a", n) for n in (1, 2)]
    rows = [saved(2, gather), saved(3, pieces[0], run=2), saved(4, pieces[1], run=2)]
    position = saved(1, "")._replace(saves=2)
    for other in (position, saved(5, event_key("b"), run=0), saved(5, ReplayMarker.OVER.key("b"))):
        assert find_unused_gather_snapshots([*rows, other]) == {gather: pieces}
    for later in (position._replace(run=2), saved(5, "b"), saved(5, ReplayMarker.RAISED.key("b"))):
        assert find_unused_gather_snapshots([*rows, later]) == {}
    assert find_unused_gather_snapshots(rows[:1]) == {}


def test_the_text_of_a_saved_value_leaves_the_value_out():
    row = saved(1, "token")._replace(value="hunter2")
    assert repr(row) == "StoredCheckpoint(name='token', saves=1)"
