"""Simulated operators, who cancel, requeue, pause and set limits while the cluster runs."""

from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import UUID

from backwave_django.core.actions import Actor
from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.workflows import RetryScope
from backwave_django.core.limits.keys import queue_key
from backwave_django.core.limits.rates import Rate
from tests.simulation.cluster.producers import build_schedule_spec, workflow_id
from tests.simulation.plans import Action

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

MINUTE = timedelta(minutes=1)
SCHEDULE_OPERATIONS = {
    "pause schedule": "pause_schedule",
    "resume schedule": "resume_schedule",
    "trigger": "trigger_schedule",
}
ACTOR = Actor(name="operator", source="code")


class SimulatedOperators:
    """Performs the operator actions of a plan. Most are skipped during a store outage."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.last_action_at = max((action.at for action in world.plan.actions), default=0.0)
        self.cancelled_at: dict[UUID, float] = {}
        self._performed: list[Action] = []

    def begin(self) -> None:
        for action in self._world.plan.actions:
            self._world.call_later(action.at, partial(self._perform_unless_down, action))

    def stop_schedules(self) -> None:
        """Pause all schedules, so that the work comes to an end."""
        for schedule in self._world.plan.schedules:
            self._perform(Action(at=0.0, kind="pause schedule", target=schedule.name))

    def _perform_unless_superseded(self, action: Action) -> None:
        if not any(
            (done.kind, done.target) == (action.kind, action.target) and done.at > action.at
            for done in self._performed
        ):
            self._perform_unless_down(action)

    def _perform_unless_down(self, action: Action) -> None:
        world = self._world
        if world.faults.is_down(world.time):
            # Without the action that raises it again, a limit of 0 would stop its jobs for good.
            if action.kind == "key limit" and world.plan.level != "permanent":
                self.last_action_at = max(self.last_action_at, world.time + 1)
                world.call_later(1.0, partial(self._perform_unless_superseded, action))
            return
        self._performed.append(action)
        self._perform(action)
        world.record_situation(f"operator: {action.kind}")
        if action.kind == "cancel":
            self.cancelled_at[world.producers.ids[int(action.target)]] = world.time
        if action.kind in {"cancel", "cancel workflow"}:
            for node in world.nodes:
                world.producers.send_hint(node, e.CancelHinted())

    def _perform(self, action: Action) -> None:
        now = self._world.database_clock()
        is_workflow_action = action.kind.endswith(" workflow")
        call = self._build_workflow_call(action) if is_workflow_action else self._build_call(action)
        self._world.observer.call_and_check(action.kind, call, now=now, request=action)

    def _build_call(self, action: Action) -> Callable[[], Any]:
        store, now = self._world.store, self._world.database_clock()
        match action.kind:
            case "cancel" | "requeue" | "run now":
                job_id = self._world.producers.ids[int(action.target)]
                operation = getattr(store, action.kind.replace(" ", "_"))
                return lambda: operation([job_id], actor=ACTOR, now=now)
            case kind if kind == "trigger" or kind.endswith(" schedule"):
                return partial(self._act_on_schedule, action, now=now)
            case "move" | "pause type" | "resume type":
                return partial(self._move_or_pause_jobs, action, now=now)
            case "close owner":
                return lambda: store.close_owner(action.target, erase_at=None, actor=ACTOR, now=now)
            case "reopen owner":
                return lambda: store.reopen_owner(action.target, actor=ACTOR, now=now)
            case "pause":
                until = now + timedelta(seconds=action.value or 1.0)
                return lambda: store.pause(action.target, until=until, actor=ACTOR, now=now)
            case (
                "queue limit" | "key limit" | "pattern limit" | "queue rate" | "key rate" | "window"
            ):
                return partial(self._set_limit_or_window, action, now=now)
            case _:
                pump_id = self._world.nodes[int(action.target)].pump_id
                return lambda: store.request_drain(pump_id, actor=ACTOR, now=now)

    def _move_or_pause_jobs(self, action: Action, *, now: datetime) -> Any:
        store, target = self._world.store, action.target
        if action.kind == "move":
            job_ids = [self._world.producers.ids[int(target)]]
            return store.move(job_ids, queue=None, priority=int(action.value), actor=ACTOR, now=now)
        if action.kind == "pause type":
            until = now + timedelta(seconds=action.value)
            return store.pause_job_type(target, until=until, actor=ACTOR, now=now)
        return store.resume_job_type(target, actor=ACTOR, now=now)

    def _act_on_schedule(self, action: Action, *, now: datetime) -> Any:
        """Act on a schedule. A save returns the row before and after it."""
        store, name = self._world.store, action.target
        if action.kind == "delete schedule":
            return store.delete_runtime_schedule(name, owner="saved")
        if action.kind != "save schedule":
            return getattr(store, SCHEDULE_OPERATIONS[action.kind])(name, actor=ACTOR, now=now)
        (plan,) = (schedule for schedule in self._world.plan.schedules if schedule.name == name)
        before = store.tables.schedules.get(name)
        store.save_runtime_schedule(build_schedule_spec(plan), owner="saved", now=now)
        return before, store.tables.schedules[name]

    def _set_limit_or_window(self, action: Action, *, now: datetime) -> None:
        """Set the concurrency limit, rate or time window of a queue or a key."""
        store, target, number = self._world.store, action.target, 1
        if action.value is not None:
            number = int(action.value)
        match action.kind:
            case "key rate" if action.rate:
                rate = Rate.parse(action.rate)
                store.set_limit(target, rate=rate, strict=rate.strict, actor=ACTOR, now=now)
            case "queue limit":
                store.set_limit(queue_key(target), number=number, actor=ACTOR, now=now)
            case "key limit" | "pattern limit":
                store.set_limit(target, number=number, actor=ACTOR, now=now)
            case "queue rate" | "key rate":
                key = queue_key(target) if action.kind == "queue rate" else target
                # Half of the rates are strict.
                is_strict = round(action.at * 1000) % 2 == 0
                rate = Rate(number, 2, "second")
                store.set_limit(key, rate=rate, strict=is_strict, actor=ACTOR, now=now)
            case _:
                # Closed for what is left of this minute, and for this minute of each day.
                window = f"{now + MINUTE:%H:%M}-{now:%H:%M} UTC"
                store.set_window(target, window, actor=ACTOR, now=now)

    def _build_workflow_call(self, action: Action) -> Callable[[], Any]:
        world, now = self._world, self._world.database_clock()
        target, store = workflow_id(int(action.target)), world.store
        match action.kind:
            case "cancel workflow":
                return lambda: store.cancel_workflow(target, actor=ACTOR, now=now)
            case "retry workflow":
                scope = RetryScope.FAILED_AND_BELOW if action.value else RetryScope.FAILED
                return lambda: store.retry_workflow(target, scope=scope, actor=ACTOR, now=now)
            case _:
                return lambda: store.restart_workflow(
                    target, new_id=world.next_id, actor=ACTOR, now=now
                )
