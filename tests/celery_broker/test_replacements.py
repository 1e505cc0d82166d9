"""A task's replacement takes its place: its result, its callbacks and its position in a chord."""

from unittest import mock

import pytest
from celery import Task, chain, chord, exceptions, group

from backwave_django import operations
from backwave_django.models import Job
from tests.celery_broker.test_effects import declare, note
from tests.support.builders import ACTOR, MINUTE
from tests.support.celery.mill.work import NOTES, Jam

#: Each is built from a function that returns a new group, and from the task ``echo``.
REPLACEMENTS = {
    "group": lambda members, _echo: members(),
    "chord": lambda members, echo: chord(members(), echo.s()),
    "chord with a chain": lambda members, echo: chord(members(), echo.s() | echo.s()),
    "chord with a chord": lambda members, echo: chord(members(), chord(members(), echo.s())),
    "chain": lambda members, echo: chain(members(), echo.s(), echo.s()),
    "task, group and task": lambda members, echo: echo.si(9) | members() | echo.s(),
    "two groups and a task": lambda members, echo: chord(members(), members()) | echo.s(),
}
ENDING_IN_A_GROUP = {
    "chain": lambda members, echo: echo.si(9) | members(),
    "chord": lambda members, _echo: chord(members(), members()),
    "chain with a chord": lambda members, echo: echo.si(9) | chord(members(), members()),
}
#: Each has the call, and its result if the replacement's is ``[1, 2, 3]``.
PLACES = {
    "alone": (lambda task, _echo: task, [1, 2, 3]),
    "in a chain": (lambda task, echo: task | echo.s(), [1, 2, 3]),
    "in a group": (lambda task, echo: group(echo.si(0), task, echo.si(4)), [0, [1, 2, 3], 4]),
    "in a chord": (
        lambda task, echo: chord([echo.si(0), task, echo.si(4)], echo.s()),
        [0, [1, 2, 3], 4],
    ),
    "in a chain in a chord": (
        lambda task, echo: chord([echo.si(0), task | echo.s(), echo.si(4)], echo.s()),
        [0, [1, 2, 3], 4],
    ),
}

pytestmark = pytest.mark.usefixtures("harness")


def echo(value):
    return value


def declare_tasks(app, build_replacement, member=echo):
    """Return a call of a task that replaces itself, and ``echo``. Its groups end in reverse."""
    echo_task, member_task = declare(app, echo), declare(app, member)

    def members():
        return group([member_task.si(number).set(countdown=60 / number) for number in (1, 2, 3)])

    def fan_out(self):
        return self.replace(build_replacement(members, echo_task))

    return declare(app, fan_out, bind=True).si(), echo_task


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("replacement", REPLACEMENTS)
def test_results_keep_their_order_if_the_first_member_ends_last(make_app, replacement, place):
    build_call, expected = PLACES[place]
    call = build_call(*declare_tasks(make_app(), REPLACEMENTS[replacement]))
    assert call.delay().get(timeout=300) == expected


def test_callback_runs_once_after_a_chain(make_app, harness):
    app = make_app()
    task, _echo = declare_tasks(app, lambda _members, echo: echo.si(7) | echo.s())
    task.apply_async(link=declare(app, note).s())
    harness.run_until_idle()
    assert NOTES == [7]


@pytest.mark.parametrize("replacement", ENDING_IN_A_GROUP)
def test_chord_fails_if_a_replacement_ends_in_a_group(make_app, harness, replacement):
    build_call, expected = PLACES["in a chord"]
    result = build_call(*declare_tasks(make_app(), ENDING_IN_A_GROUP[replacement])).delay()
    harness.advance(5 * MINUTE)
    if replacement == "chain":  # Celery adds a last task.
        assert result.result == expected
    else:
        assert "add a task after that group" in str(result.result)


def test_requeue_lets_a_chord_continue_after_a_failure_in_a_replacement(make_app, harness):
    def fail_once(value):
        NOTES.append(value)
        if NOTES == [3]:
            raise Jam
        return value

    build_call, expected = PLACES["in a chord"]
    app = make_app()
    result = build_call(*declare_tasks(app, REPLACEMENTS["group"], fail_once)).delay()
    harness.advance(2 * MINUTE)
    assert (NOTES, result.state) == ([3, 2, 1], "FAILURE")
    with pytest.raises(exceptions.ChordError):
        result.get(timeout=1)
    failed = Job.objects.get(state="dead_lettered")
    operations.requeue([failed.pk], actor=ACTOR, now=harness.now)
    harness.run_until_idle()
    assert app.AsyncResult(result.id).get(timeout=1) == expected


def test_link_follows_the_replacement_that_a_subclass_builds(make_app, harness):
    class Extending(Task):
        def replace(self, *steps):
            return super().replace(chain(*steps, echo_task.si("last")))

    def hand_over(self):
        return self.replace(echo_task.si("first"), echo_task.si("second"))

    app = make_app()
    echo_task = declare(app, echo)
    declare(app, hand_over, bind=True, base=Extending).apply_async(link=declare(app, note).s())
    harness.run_until_idle()
    assert NOTES == ["last"]


@pytest.mark.parametrize("is_mocked", [(True, False), (False, True)])
def test_mock_of_replace_lasts_as_long_as_its_patch(make_app, harness, is_mocked):
    def hand_over(self):
        return self.replace(echo_task.s("real"))

    def run():
        result = task.delay()
        harness.run_until_idle()
        return result.result

    def run_with_mock():
        with mock.patch.object(Task, "replace", return_value="mock"):
            return run()

    app = make_app()
    echo_task, task = declare(app, echo), declare(app, hand_over, bind=True)
    results = [run_with_mock() if each else run() for each in is_mocked]
    assert results == ["mock" if each else "real" for each in is_mocked]
