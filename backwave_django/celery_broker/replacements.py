"""What happens when a Celery task calls ``self.replace()``.

The replacement is published together with the end of the attempt. If the task is a member of a
group or a chord, the replacement's last task takes its place there. Celery hands that place on
correctly only for simple replacements. With others, a chord could hang, or get shuffled results.

A *place* is a task's ``chord``, ``group_id`` and ``group_index`` options.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from celery import Task, group
from celery.app import pop_current_task, push_current_task
from kombu.utils.functional import maybe_list

from backwave_django.celery_broker.task_attempts import get_running_attempt
from backwave_django.celery_broker.unreached import PLACE_OPTIONS
from backwave_django.core.errors import UsageError

_celery_replace: Final = Task.replace


def replace_and_link_last_task(task: Any, sig: Any) -> Any:
    """Do what ``Task.replace`` does, but give the task's callbacks to the replacement's last task.

    Celery gives them to the last step of a chain, where they are lost or run early if that is a
    canvas itself. Raises ``UsageError`` if a chord or a callback has no last task to wait for.
    The parameter ``sig`` has Celery's name, because a task may pass it by keyword.
    """
    request = task.request
    is_run_by_pump = get_running_attempt(request.id) is not None and not request.is_eager
    if not is_run_by_pump or _celery_adds_last_task(sig):
        return _celery_replace(task, sig)
    last = _get_last_step(sig)
    # A chain's own callbacks would go to its last step too, so they move with those of the task.
    own_callbacks = sig.options.pop("link", None) if sig.subtask_type == "chain" else None
    callbacks = [*(maybe_list(own_callbacks) or ()), *(maybe_list(request.callbacks) or ())]
    # If more steps follow the task (``request.chain``), the chord waits for the last of those.
    if isinstance(last, group) and (callbacks or (request.chord and not request.chain)):
        raise UsageError(
            f"the replacement of {task.name} ends in a group, so Celery would give wrong results "
            "to the chord or the link that waits for it: add a task after that group"
        )
    for callback in callbacks:
        last.link(callback)
    # Hide the callbacks from Celery, which would link them a second time.
    request_callbacks, request.callbacks = request.callbacks, None
    try:
        return _celery_replace(task, sig)
    finally:
        request.callbacks = request_callbacks


def _celery_adds_last_task(replacement: Any) -> bool:
    """Return whether Celery adds a task that collects the results of a replacement's last group.

    It does so for a group, and for a chain that ends in one, but not for a group nested deeper.
    """
    if replacement.subtask_type == "chain" and replacement.tasks:
        return isinstance(replacement.tasks[-1], group)
    return isinstance(replacement, group)


def defer_replacement(task: Any, on_replace: Callable[[Any], Any], signature: Any) -> Any:
    """Call ``on_replace``, but publish the task's replacement only at the end of the attempt."""
    request = task.request
    attempt = get_running_attempt(request.id)
    if attempt is None or request.is_eager:
        return on_replace(signature)

    def publish() -> None:
        _hand_over_place(signature, has_chain=bool(request.chain))
        push_current_task(task)  # The new messages name it as their parent.
        task.request_stack.push(request)
        try:
            signature.apply_async()
        finally:
            task.request_stack.pop()
            pop_current_task()

    # ``on_replace`` publishes by calling ``delay``, which now only remembers ``publish``.
    signature.delay = partial(attempt.replacements.append, publish)
    try:
        return on_replace(signature)
    finally:
        del signature.delay


def _hand_over_place(replacement: Any, *, has_chain: bool) -> None:
    """Give the task's place to the last task of its replacement, and to no other.

    If more steps follow the task (``has_chain``), Celery has appended them to the replacement. The
    last of those already has its own place, so the task's place is only removed.
    """
    last = _get_last_step(replacement)
    if not isinstance(last, group):
        for name in PLACE_OPTIONS:
            value = replacement.options.pop(name, None)
            if value is not None and not has_chain:
                last.options[name] = value


def _get_last_step(signature: Any) -> Any:
    """Return the task or the group with which a signature ends."""
    if signature.subtask_type == "chord" and signature.body is not None:
        return _get_last_step(signature.body)
    if signature.subtask_type == "chain" and signature.tasks:
        return _get_last_step(signature.tasks[-1])
    return signature
