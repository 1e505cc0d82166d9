"""A canvas gives the right result, fails, or is refused. It is never left pending by a failure."""

import pytest
from celery import chord, group, signals
from celery.result import GroupResult

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from tests.celery_broker.test_effects import declare, note
from tests.support.builders import ACTOR
from tests.support.celery.mill.work import NOTES, Jam

pytestmark = pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header")


class Tasks:
    """Signatures of tasks: ``echo`` returns its argument, and ``bad`` fails until it is mended."""

    def __init__(self, app):
        def echo(value):
            return value

        def bad():
            if not self.is_mended:
                raise Jam
            return "mended"

        def replace(task, signature):
            return task.replace(app.signature(signature))

        self.is_mended = False
        self.echo = declare(app, echo).s
        self.const = app.tasks["forge.echo"].si
        self.bad = declare(app, bad).si
        self.note = declare(app, note)
        self.replace = declare(app, replace, bind=True).si

    def pair(self):
        return group(self.const(1), self.const(2))


@pytest.fixture
def t(make_app, harness):
    return Tasks(make_app(result_chord_join_timeout=0.1))


#: Each has a canvas in which a task fails, and its result once that task has been requeued.
FAILING = {
    "in an inner chord": (
        lambda t: chord([chord([t.bad(), t.const(1)], t.echo()), t.const(2)], t.echo()),
        [["mended", 1], 2],
    ),
    "in an inner chord whose body is a chain": (
        lambda t: chord([chord([t.bad(), t.const(1)], t.echo() | t.echo()), t.const(2)], t.echo()),
        [["mended", 1], 2],
    ),
    "before an inner chord": (
        lambda t: chord([t.bad() | t.pair() | t.echo(), t.const(3)], t.echo()),
        [[1, 2], 3],
    ),
    "in a replacing group": (
        lambda t: t.replace(group(t.bad(), t.const(1))) | t.echo(),
        ["mended", 1],
    ),
    "in a replacing group in a chord": (
        lambda t: chord([t.replace(group(t.bad(), t.const(1))), t.const(2)], t.echo()),
        [["mended", 1], 2],
    ),
    "before a last group": (lambda t: t.bad() | t.pair(), [1, 2]),
    "in a group before a last group": (lambda t: group(t.bad(), t.const(0)) | t.pair(), [1, 2]),
    "before a last group in a chord": (
        lambda t: chord([t.bad() | t.pair(), t.const(3)], t.echo()),
        [[1, 2], 3],
    ),
}


def read_states(result):
    members = result.results if isinstance(result, GroupResult) else [result]
    return {member.backend.get_state(member.id) for member in members}


@pytest.mark.parametrize("name", FAILING)
def test_what_waits_for_a_failed_task_fails_and_a_requeue_repairs_it(t, harness, name):
    build, expected = FAILING[name]
    canvas = build(t)
    canvas.link_error(t.note.si("errback"))
    result = canvas.delay()
    harness.run_until_idle()
    assert (read_states(result), set(NOTES)) == ({"FAILURE"}, {"errback"})
    failed = Job.objects.get(state="dead_lettered").pk
    operations.requeue([failed], actor=ACTOR, now=harness.now)
    assert read_states(result) == {"PENDING"}
    harness.run_until_idle()
    assert read_states(result) == {"FAILURE"}
    t.is_mended = True
    operations.requeue([failed], actor=ACTOR, now=harness.now)
    assert result.get(timeout=1) == expected


def test_a_chord_fails_again_until_each_failed_member_is_requeued(t, harness):
    result = chord([t.bad(), t.bad()], t.echo().on_error(t.note.si("errback"))).delay()
    harness.run_until_idle()
    first, second = Job.objects.filter(state="dead_lettered").values_list("pk", flat=True)
    t.is_mended = True
    operations.requeue([first], actor=ACTOR, now=harness.now)
    harness.run_until_idle()
    assert read_states(result) == {"FAILURE"}
    operations.requeue([second], actor=ACTOR, now=harness.now)
    assert (result.get(timeout=1), NOTES) == (["mended", "mended"], ["errback"])


@pytest.mark.parametrize("backend", ["backwave://", "cache+memory://"])
def test_a_requeued_task_and_its_chain_are_pending_and_get_waits(make_app, harness, backend):
    t = Tasks(make_app(result_backend=backend))
    result = (t.bad() | t.echo()).delay()
    harness.run_until_idle()
    assert read_states(result) | read_states(result.parent) == {"FAILURE"}
    t.is_mended = True
    operations.requeue([Job.objects.get().pk], actor=ACTOR, now=harness.now)
    assert read_states(result) | read_states(result.parent) == {"PENDING"}
    assert result.get(timeout=1) == "mended"


@pytest.mark.parametrize("backend", ["backwave://", None])
def test_a_lost_task_runs_after_a_requeue_also_without_results(make_app, harness, backend):
    t = Tasks(make_app(result_backend=backend))
    t.note.si("ran").on_error(t.note.si("errback")).delay()
    job_id = Job.objects.get().pk
    harness.crash_pump()
    harness.advance(minutes=10)
    operations.requeue([job_id], actor=ACTOR, now=harness.now)
    harness.run_until_idle()
    assert NOTES == ["errback", "ran"]


def test_the_body_of_an_outer_chord_has_its_errback_called_once(t, harness):
    body = t.echo().on_error(t.note.si("errback"))
    chord([chord([t.bad(), t.const(1)], t.echo()), t.const(2)], body).delay()
    harness.run_until_idle()
    assert NOTES == ["errback"]


@pytest.mark.parametrize("depth", [2, 3])
@pytest.mark.parametrize("body_length", [1, 2])
def test_the_errback_of_nested_chords_is_called_once(t, harness, depth, body_length):
    canvas = t.bad()
    for _ in range(depth):
        canvas = chord([t.const(1), canvas], t.echo() | t.echo() if body_length == 2 else t.echo())
    canvas.on_error(t.note.si("errback")).delay()
    harness.run_until_idle()
    assert NOTES == ["errback"]


def test_nested_chords_with_different_errbacks_call_both(t, harness):
    inner = chord([t.bad(), t.const(1)], t.echo().on_error(t.note.si("inner")))
    chord([inner, t.const(2)], t.echo().on_error(t.note.si("outer"))).delay()
    harness.run_until_idle()
    assert sorted(NOTES) == ["inner", "outer"]


def test_an_errback_that_a_member_of_a_replacement_has_called_is_not_called_again(t, harness):
    canvas = t.replace(group(chord(t.pair(), t.bad()), t.const(3))) | t.echo()
    canvas.on_error(t.note.si("errback")).delay()
    harness.run_until_idle()
    assert NOTES == ["errback"]


#: Each has a replacement, and its result.
LINKED = {
    "a chain in a group of one": (lambda t: t.const(0) | group([t.const(1) | t.echo()]), 1),
    "a group and a task": (lambda t: t.const(0) | t.pair() | t.echo(), [1, 2]),
    "a group and two tasks": (lambda t: t.const(0) | t.pair() | t.echo() | t.const(7), 7),
    "a group": (lambda t: t.pair(), [1, 2]),
}


@pytest.mark.parametrize("goes_on", [False, True], ids=["alone", "in a chain"])
@pytest.mark.parametrize("name", LINKED)
def test_a_link_runs_once_with_the_result_of_the_replacement(t, harness, name, goes_on):
    build, expected = LINKED[name]
    task = t.replace(build(t)).set(link=[t.note.s()])
    (task | t.const("next") if goes_on else task).delay()
    harness.run_until_idle()
    assert [expected] == NOTES


@pytest.mark.parametrize("awaited_by", ["chord", "link"])
def test_an_awaited_replacement_that_ends_in_a_group_is_refused(t, harness, awaited_by):
    task = t.replace(chord(t.pair(), t.pair()))
    in_chord = chord([task, t.const(3)], t.note.s())
    result = (in_chord if awaited_by == "chord" else task.set(link=[t.note.s()])).delay()
    harness.run_until_idle()
    assert (result.state, NOTES) == ("FAILURE", [])
    refused = backwave.JobHandle(Job.objects.get(state="dead_lettered").pk)
    assert "add a task after that group" in refused.history().attempts[-1].failure.message


def test_a_replacement_may_end_in_a_group_if_a_chain_goes_on_or_nothing_awaits_it(t, harness):
    replacement = chord(t.pair(), group(t.note.si(1), t.note.si(2)))
    t.replace(replacement).delay()
    harness.run_until_idle()
    assert NOTES == [1, 2]
    assert chord([t.replace(replacement) | t.echo(), t.const(3)], t.echo())().get() == [[1, 2], 3]


def test_two_members_that_end_in_groups_are_refused_where_celery_would_mix_them_up(t):
    canvas = chord([t.const(0) | t.pair(), t.const(0) | group(t.const(3), t.const(4))], t.echo())
    assert canvas.delay().get() == [[1, 2], [3, 4]]


def test_two_members_may_end_in_groups_if_the_body_takes_no_results(t, harness):
    members = [t.const(0) | group(t.note.si(1), t.note.si(1)) for _ in range(2)]
    chord(members, t.note.si("body") | t.echo()).delay()
    harness.run_until_idle()
    assert NOTES == [1, 1, 1, 1, "body"]


def test_a_replacement_in_the_middle_of_a_member_leaves_the_chord_to_the_last_task(t):
    member = t.const(0) | t.pair() | t.replace(t.pair()) | t.echo()
    assert chord([member], t.echo()).delay().get(timeout=1) == [[1, 2]]


def test_a_group_that_ends_a_member_does_not_set_the_size_of_a_chord_that_is_being_sent(t, harness):
    def run_at_once(**_message):
        signals.after_task_publish.disconnect(run_at_once)
        harness.run_until_idle()

    signals.after_task_publish.connect(run_at_once)
    result = chord([t.const(0) | t.pair(), t.const(3), t.const(4)], t.echo()).delay()
    assert result.get(timeout=1) == [[1, 2], 3, 4]
