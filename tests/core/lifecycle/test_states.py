import operator

import pytest

from backwave_django.core.lifecycle.states import (
    CANCELLABLE_STATES,
    REQUEUEABLE_STATES,
    TERMINAL_JOB_STATES,
    Cause,
    JobState,
)
from tests.support.core.transitions import TRANSITIONS, is_legal_transition

S, A, L = JobState.SCHEDULED, JobState.AWAITING, JobState.LEASED
OK, DEAD, QUAR = JobState.SUCCEEDED, JobState.DEAD_LETTERED, JobState.QUARANTINED
EXP, CAN = JobState.EXPIRED, JobState.CANCELLED

#: Written out a second time, from the specification, so that a slip in the table shows.
LEGAL = {
    *((None, S), (None, A), (None, CAN)),
    *((S, L), (S, EXP), (S, DEAD), (S, CAN)),
    *((A, S), (A, OK), (A, CAN)),
    *((L, S), (L, A), (L, OK), (L, DEAD), (L, QUAR), (L, CAN)),
    *((before, after) for before in (OK, DEAD, QUAR, EXP, CAN) for after in (S, A)),
}


@pytest.mark.parametrize("before", [None, *JobState])
@pytest.mark.parametrize("after", JobState)
def test_a_step_is_legal_exactly_when_the_specification_lists_it(before, after):
    assert is_legal_transition(before, after) is ((before, after) in LEGAL)


def test_every_state_has_its_row_in_the_table():
    assert set(TRANSITIONS) == {None, *JobState}


def test_terminal_states_are_the_last_five():
    assert frozenset({OK, DEAD, QUAR, EXP, CAN}) == TERMINAL_JOB_STATES


def test_terminal_states_lead_only_to_a_new_beginning():
    assert {after for before in TERMINAL_JOB_STATES for after in TRANSITIONS[before]} == {S, A}


def test_everything_terminal_but_a_success_may_be_requeued():
    assert frozenset({DEAD, QUAR, EXP, CAN}) == REQUEUEABLE_STATES


def test_what_waits_may_be_cancelled_on_the_spot():
    assert frozenset({S, A}) == CANCELLABLE_STATES
    assert all(is_legal_transition(state, CAN) for state in CANCELLABLE_STATES)


def test_causes_of_the_release_before_are_read_under_their_new_names():
    assert (Cause("returned"), Cause("attempts")) == (Cause.SUCCEEDED, Cause.FAILED)


@pytest.mark.parametrize("compare", [operator.eq, operator.ne])
@pytest.mark.parametrize("name", ["returned", "attempts", "timeout", "output", "deadline"])
def test_comparison_of_a_cause_with_its_stored_old_name_is_refused(name, compare):
    with pytest.raises(ValueError, match=f'compare with "{Cause(name)}"'):
        compare(Cause(name), name)


def test_cause_differs_from_other_values():
    assert (Cause.FAILED == "timeout", Cause.FAILED != 1) == (False, True)


@pytest.mark.parametrize("name", ["failed", "FAILURE", "Dead-lettered"])
def test_comparison_with_a_wrong_name_of_a_state_warns(name):
    for compare, expected in ((operator.eq, False), (operator.ne, True)):
        with pytest.warns(UserWarning, match='did you mean "dead_lettered"') as caught:
            assert compare(JobState.DEAD_LETTERED, name) is expected
        assert caught[0].filename == __file__


@pytest.mark.parametrize("other", ["succeeded", "", "any text", None, Cause.FAILED])
def test_other_comparisons_of_a_state_are_silent(other):
    assert (JobState.LEASED == other, JobState.LEASED != other) == (False, True)  # noqa: SIM300


def test_unknown_cause_is_refused():
    with pytest.raises(ValueError, match="not a valid Cause"):
        Cause("forgotten")
