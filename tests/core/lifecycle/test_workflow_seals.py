from uuid import UUID

import pytest

from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflow_seals import (
    STILL_STOPPING,
    WORKFLOW_NOT_ENDED,
    WorkflowSeal,
    find_restart_refusal,
    find_retry_refusal,
)

COPY = UUID(int=2)
CANCELLED, RESTARTED = WorkflowSeal(UUID(int=1)), WorkflowSeal(UUID(int=1), COPY)
USE_COPY = f"the workflow was restarted: use its copy, workflow {COPY}"


@pytest.mark.parametrize(
    ("seal", "state", "retry", "restart"),
    [
        (None, JobState.LEASED, None, WORKFLOW_NOT_ENDED),
        (None, JobState.DEAD_LETTERED, None, None),
        (CANCELLED, JobState.LEASED, STILL_STOPPING, STILL_STOPPING),
        (CANCELLED, JobState.SCHEDULED, None, WORKFLOW_NOT_ENDED),
        (CANCELLED, JobState.CANCELLED, None, None),
        (RESTARTED, JobState.DEAD_LETTERED, USE_COPY, USE_COPY),
    ],
)
def test_seal_decides_whether_a_workflow_is_retried_or_restarted(seal, state, retry, restart):
    assert (find_retry_refusal(seal, {state}), find_restart_refusal(seal, {state})) == (
        retry,
        restart,
    )


def test_refusal_of_a_requeue_points_to_a_retry_or_to_the_copy():
    assert "retry" in CANCELLED.requeue_refusal
    assert str(COPY) in RESTARTED.requeue_refusal


def test_refusal_for_parts_names_the_workflow_to_use():
    assert str(CANCELLED.workflow_id) in CANCELLED.refusal_for_parts
    assert str(COPY) in RESTARTED.refusal_for_parts
