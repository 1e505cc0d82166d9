"""What happens when a Celery task calls ``self.replace()``.

The replacement is published together with the end of the attempt. If the task is a member of a
group or a chord, the replacement's last task takes its place there. Celery hands that place on
correctly only for simple replacements. With others, a chord could hang, or get shuffled results.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from celery import VERSION, group
from celery.app import pop_current_task, push_current_task

from backwave_django.celery_broker.task_attempts import get_running_attempt
from backwave_django.logs import warn_once

#: The options that give a task its place in a group or a chord.
_PLACE_OPTIONS: Final = ("chord", "group_id", "group_index")


def defer_replacement(task: Any, on_replace: Callable[[Any], Any], signature: Any) -> Any:
    """Call ``on_replace``, but publish the task's replacement only at the end of the attempt."""
    request = task.request
    step = get_running_attempt(request.id)
    if step is None or request.is_eager:
        return on_replace(signature)
    if VERSION < (5, 7) and signature.subtask_type == "chain" and not request.chain:
        # Celery has copied these callbacks to the chain's last step, so they would run twice.
        signature.options.pop("link", None)

    def publish() -> None:
        _hand_over_place(task, signature)
        push_current_task(task)  # The new messages name it as their parent.
        task.request_stack.push(request)
        try:
            signature.apply_async()
        finally:
            task.request_stack.pop()
            pop_current_task()

    # ``on_replace`` publishes by calling ``delay``, which now only remembers ``publish``.
    signature.delay = partial(step.replacements.append, publish)
    try:
        return on_replace(signature)
    finally:
        del signature.delay


def _hand_over_place(task: Any, replacement: Any) -> None:
    """Give the task's place to the last task of its replacement, and to no other."""
    last = _get_last_step(replacement)
    if not isinstance(last, group):
        for name in _PLACE_OPTIONS:
            if (value := replacement.options.pop(name, None)) is not None:
                last.options[name] = value
    # Celery has already added a last task where it can. If we added one too, Celery 5.5 and 5.6
    # would refuse the task's callbacks, and not tell the chord if an earlier step fails.
    elif replacement.options.get("chord"):
        warn_once(
            "%s is in a chord, and its replacement ends in a group, so Celery will give the chord "
            "wrong results or never finish it: add a task after that group",
            task.name,
        )


def _get_last_step(signature: Any) -> Any:
    """Return the task or the group with which a signature ends."""
    if signature.subtask_type == "chord" and signature.body is not None:
        return _get_last_step(signature.body)
    if signature.subtask_type == "chain" and signature.tasks:
        return _get_last_step(signature.tasks[-1])
    return signature
