"""Fails the tasks of a canvas that will not run, because a task before them has failed.

Celery fails only some of them. The others would stay pending for ever, and so would the chords that
wait for them. These failures are not final: if the task that has failed is requeued, ``requeues``
takes them back.

One failure can reach an errback by several routes, so a marker records that the errback has been
called.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from hashlib import sha256
from typing import Any, Final

from celery import maybe_signature, states
from celery.app.task import Context
from kombu.utils.functional import maybe_list

from backwave_django.celery_broker.messages import revocation_key
from backwave_django.core.strings import shorten_with_hash
from backwave_django.store import celery_results as tables

#: The options that give a task its place in a group or a chord.
PLACE_OPTIONS: Final = ("chord", "group_id", "group_index")


def fail_unreached_tasks(
    backend: Any, steps: Sequence[Any], error: BaseException, *, stores_results: bool = True
) -> None:
    """Fail the tasks in ``steps``, and tell the chords that are waiting for them."""
    for request in iter_unreached_tasks(steps, backend.app):
        if stores_results:
            backend.store_result(request.id, error, states.FAILURE, request=request)
        if request.chord:
            backend.on_chord_part_return(request, states.FAILURE, error)


def list_body_steps(body: Any) -> list[Any]:
    """Return a chord's body and the steps that follow it, which Celery stores last to first."""
    return [body, *reversed(body.options.get("chain") or ())]


def fail_chord_body(backend: Any, group_id: str, body: Any, error: Exception) -> None:
    """Fail a chord's body and all that follows it, and call the body's errbacks."""
    steps = list_body_steps(body)
    errbacks = _list_body_errbacks(group_id, body)
    # If this chord is in the header of another, Celery has given it the outer chord's errbacks.
    # Mark them, so that the outer chord does not call them again. That must happen first, because
    # telling the outer chord of the failure may end it at once.
    requests = iter_unreached_tasks(steps, backend.app)
    for outer_id in {request.group for request in requests if request.chord}:
        for errback in _find_errbacks(body):
            tables.try_create_marker(_inner_errback_key(outer_id, errback))
    fail_unreached_tasks(backend, steps, error)
    # ``chord_error_from_stack`` calls the errbacks, and looks for them only in this option.
    body.set(link_error=errbacks)
    # It also revokes the members of a body that is a group. We take those new revocations back,
    # because a requeue could otherwise never run the body.
    members = iter_unreached_tasks([body], backend.app) if body.subtask_type == "group" else ()
    keys = [revocation_key(request.id) for request in members]
    revoked_before = tables.read_stored_values(keys)
    backend.chord_error_from_stack(body, error)
    for key in tables.read_stored_values(keys).keys() - revoked_before.keys():
        tables.delete_value(key)


def mark_errbacks_as_called(request: Any) -> None:
    """Remember the errbacks of a chord's failed member, so that the body does not repeat them."""
    for errback in maybe_list(request.errbacks) or ():
        tables.try_create_marker(_member_errback_key(request.group, errback))


def iter_unreached_tasks(steps: Sequence[Any], app: Any) -> Iterator[Context]:
    """Yield a request for each task in ``steps``, which would have run one after the other.

    A request has a ``chord`` only if that chord has begun, and so is waiting for the task.
    """
    return _iter_tasks_of_steps([maybe_signature(step, app=app) for step in steps], {}, app)


def _iter_tasks_of_steps(
    steps: Sequence[Any], place: dict[str, Any] | None, app: Any
) -> Iterator[Context]:
    for number, step in enumerate(steps, start=1):
        yield from _iter_tasks(step, place if number == len(steps) else None, app)


def _iter_tasks(signature: Any, place: dict[str, Any] | None, app: Any) -> Iterator[Context]:
    """Yield a request for each task of a signature.

    ``place`` has the ``PLACE_OPTIONS`` that the signature inherits from the enclosing canvas. Only
    the last step inherits them, so it is ``None`` for the earlier ones.
    """
    signature = maybe_signature(signature, app=app)
    options = signature.options
    if place is not None:
        place = place | {key: options[key] for key in PLACE_OPTIONS if options.get(key) is not None}
    match signature.subtask_type:
        case "chain":
            yield from _iter_tasks_of_steps(signature.tasks, place, app)
        case "group":
            for member in signature.tasks:
                yield from _iter_tasks(member, place, app)
        case "chord":
            members = getattr(signature.tasks, "tasks", signature.tasks)  # a group, or a list
            # The members belong to this chord, so only its last step can have a place in an outer
            # one.
            steps = [*members, *filter(None, [signature.body])]
            yield from _iter_tasks_of_steps(steps, place, app)
        case _:
            if task_id := options.get("task_id"):  # Without an ID, nothing can wait for the task.
                place = place or {}
                call = {key: signature[key] for key in ("task", "args", "kwargs")}
                yield Context(call | place, id=task_id, group=place.get("group_id"))


def _list_body_errbacks(group_id: str, body: Any) -> list[Any]:
    """Return the errbacks of a chord's body, except those that the failure has called already."""
    errbacks = _drop_marked(_find_errbacks(body), partial(_inner_errback_key, group_id))
    if body.options.get("link_error"):  # Celery calls these even if a member has the same.
        return errbacks
    return _drop_marked(errbacks, partial(_member_errback_key, group_id))


def _drop_marked(errbacks: list[Any], get_key: Callable[[Any], str]) -> list[Any]:
    markers = tables.read_stored_values([get_key(errback) for errback in errbacks])
    return [errback for errback in errbacks if get_key(errback) not in markers]


def _member_errback_key(group_id: str, errback: Any) -> str:
    """Return the name of the marker that a failed member of a chord has called an errback."""
    return shorten_with_hash(f"errback:{group_id}:{errback['task']}")


def _inner_errback_key(group_id: str, errback: Any) -> str:
    """Return the name of the marker that a chord in the header has called an errback."""
    call = repr((errback["task"], list(errback.get("args") or ()), errback.get("kwargs")))
    digest = sha256(call.encode()).hexdigest()  # The arguments may be secret.
    return shorten_with_hash(f"inner-errback:{group_id}:{digest}")


def _find_errbacks(signature: Any) -> list[Any]:
    """Return a signature's errbacks, or else those that ``link_error`` has put inside it."""
    if errbacks := signature.options.get("link_error"):
        return list(maybe_list(errbacks))
    match signature.subtask_type:
        case "chord" if signature.body is not None:
            return _find_errbacks(signature.body)
        case "chain" if signature.tasks:
            return _find_errbacks(signature.tasks[0])
    return []
