"""Each action, and each pair of actions, on each kind of job in each state.

``EFFECTS`` is the table. ``Expectation`` adds what the kinds of job change about it. A test takes
the actions, lets all jobs run, and compares the work that was done with the work that is expected.
"""

from collections import Counter
from dataclasses import dataclass
from itertools import cycle, product

import pytest

from backwave_django.models import Job
from tests.release.actions.world import OPTIONS_BY_KIND, WAYS, give_up

#: The state after each action. In any other state, the action changes nothing.
EFFECTS = {
    "cancel": {"waiting": "cancelled", "running": "stopping"},
    "requeue": {"failed": "waiting", "cancelled": "waiting"},
    "delete": {"succeeded": "gone", "failed": "gone", "cancelled": "gone"},
    "move": {"waiting": "waiting"},
    "rerun": {"succeeded": "succeeded"},
    "workflow.cancel": {"waiting": "cancelled", "running": "stopping"},
    "workflow.retry": {"failed": "waiting"},
    "workflow.restart": {state: state for state in ("succeeded", "failed", "cancelled")},
}
STATES = ("waiting", "running", "succeeded", "failed", "cancelled")


@dataclass
class Expectation:
    kind: str
    start: str
    state: str
    label: str = "first"
    reruns: int = 0
    restarts: int = 0
    successors: int = 0
    is_moved: bool = False
    is_follower_cancelled: bool = False

    def apply(self, action):
        if action == "enqueue":
            self._enqueue()
        elif self.state in EFFECTS[action] and not self._is_blocked(action):
            self.state = EFFECTS[action][self.state]
            self.reruns += action == "rerun"
            self.restarts += action == "workflow.restart"
            self.is_moved |= action == "move"
            self.is_follower_cancelled |= action == "workflow.cancel"

    def _is_blocked(self, action):
        if action == "requeue" and (self.restarts or self.is_follower_cancelled):
            return True
        if action.startswith("workflow.") and self.restarts:
            return True
        if action == "delete":  # The job that has gathered a part must first see how it ended.
            return self.kind == "part" and self.start == "waiting"
        is_key_held = self.kind in {"unique", "debounced"} and (self.reruns or self.successors)
        return action in {"requeue", "rerun"} and is_key_held

    def _enqueue(self):
        if self.kind == "unique":
            self.successors |= self.state not in {"waiting", "running", "succeeded"}
        elif self.kind != "debounced":
            self.successors += 1
        elif self.state == "waiting" and self.start != "failed":
            # It has never started, so it gets the new arguments and options.
            self.label, self.is_moved = "second", False
        else:
            self.reruns, self.successors = 0, 1

    def work(self):
        succeeds = self.start == "succeeded" or self.state in {"waiting", "running"}
        work = Counter({self.label: succeeds + self.reruns + self.restarts})
        work["second"] += self.successors
        if self.kind == "workflow":
            work["follower"] = (succeeds and not self.is_follower_cancelled) + self.restarts
        if self.kind == "gathering":
            work["part of first"] = (succeeds or self.start in {"running", "failed"}) + self.reruns
            work["part of second"] = self.successors
        return +work


def applies(actions, state):
    """Return whether each action meets a state that it applies to."""
    for action in actions:
        state = state if action == "enqueue" else EFFECTS[action].get(state)
    return state is not None


KINDS_IN_CI = ("plain", "line", "workflow", "gathering")


def cells():
    """Yield each single action in each way. Refusals and pairs take the ways in turn."""
    ways = cycle(WAYS)
    for kind, state in product(OPTIONS_BY_KIND, STATES):
        names = [name for name in EFFECTS if kind == "workflow" or "." not in name]
        pairs = product([*names, "enqueue"], repeat=2)
        cases = [([name], way) for name in names if applies([name], state) for way in WAYS]
        cases += [([name], next(ways)) for name in names if not applies([name], state)]
        cases += [(pair, next(ways)) for pair in pairs if applies(pair, state)]
        for actions, way in cases:
            is_quick = len(actions) == 1 and way == "handle" and state in EFFECTS[actions[0]]
            marks = () if is_quick and kind in KINDS_IN_CI else pytest.mark.long
            yield pytest.param(
                kind,
                state,
                actions,
                way,
                id=f"{kind}-{state}-{'+'.join(actions)}-{way}",
                marks=marks,
            )


def take_action(world, job, kind, action, way):
    options = {"priority": 7} if action == "move" else {}
    if kind == "gathering" and action != "rerun":
        options["with_parts"] = True
    if action == "enqueue":
        world.subject.enqueue("second")
    else:
        world.act(
            way,
            action.removeprefix("workflow."),
            world.workflow if "." in action else job,
            **options,
        )


def end_job(world, job, state):
    if state == "cancelled":
        job.cancel(with_parts=True, actor="ada")
    elif state == "failed":
        world.hooks["first"] = give_up
    world.finish()


@pytest.mark.parametrize(("kind", "state", "actions", "way"), list(cells()))
def test_no_work_is_dropped_repeated_or_left_behind(world, kind, state, actions, way):
    job, expected, taken = world.start(kind), Expectation(kind, state, state), []
    family = Job.objects.filter(
        pk__in=[row.pk for row in Job.objects.filter(payload__contains="first")]
    )

    def take_actions():
        for action in actions:
            take_action(world, job, kind, action, way)
            expected.apply(action)
            taken.append(action)
        if state == "running":
            raise ConnectionError("retried, unless the job was cancelled")

    if state == "running":
        world.hooks["first"] = take_actions
        world.finish()
    else:
        if state != "waiting":
            end_job(world, job, state)
        take_actions()
    moved = family.filter(terminal_at=None) if expected.is_moved else family.none()
    assert not moved.exclude(priority=-7).exists()
    assert expected.is_moved or not family.filter(priority=-7).exists()
    world.finish()
    assert taken == list(actions)
    assert Counter(world.done) == expected.work()
    assert family.exists() == (expected.state != "gone")
    assert not Job.objects.filter(terminal_at=None).exists()
