"""Keeps the options of a saved schedule in step with its job type.

A deploy rewrites the schedules that the code declares, but not those from ``save_schedule``. So if
a deploy moves a job type to another queue, for example, the row of a saved schedule still has the
old queue, and must be brought up to date when it is read.

Options that the caller of ``save_schedule`` *stated*, as in ``options(queue="slow")``, must stay.
So ``mark_inherited_options`` lists in a tag those that *follow* the job type instead. The other two
public functions apply the job type's current values.
"""

import json
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from msgspec.structs import replace

from backwave_django.core.schedules.schedule import INHERITED_OPTIONS_TAG, ScheduleRow, ScheduleSpec
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.limits import (
    compute_limit_key,
    join_limit_keys,
    match_stored_keys_to_limits,
)
from backwave_django.jobs.enqueue.owners import NOBODY, format_owner, owned_by
from backwave_django.jobs.enqueue.shares import compute_share
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.runtime.carried import apply_carried_values
from backwave_django.jobs.tags import CARRY_TAG_PREFIX
from backwave_django.logs import warn_once

_INHERITED_OPTIONS: Final = ("queue", "priority")
#: With this word in the tag, the job type's owner replaces the stored one. Without it, the job
#: type's owner applies only if none is stored.
_FOLLOWS_OWNER: Final = "owner"
#: With the first of these words, the job type's mark replaces the stored one, and with the second,
#: it never does. With neither, a schedule can gain the job type's mark, but does not lose its own.
_FOLLOWS_MARK: Final = "even_if_closed"
_HAS_STATED_MARK: Final = "stated_mark"


def mark_inherited_options(spec: ScheduleSpec, call: Signature) -> ScheduleSpec:
    """Note in a tag which options are the job type's, so that later runs can follow it."""
    job_type = registry.declared(spec.wire_name)
    inherited = [
        option
        for option in _INHERITED_OPTIONS
        if getattr(spec, option) == getattr(job_type, option, None)
    ]
    if spec.job_owner is not None and not call.caller._states_owner():  # noqa: SLF001 - not for users
        inherited.append(_FOLLOWS_OWNER)
    if (mark := call._find_stated_mark(spec.job_owner)) is not None:  # noqa: SLF001 - not for users
        inherited.append(_HAS_STATED_MARK)
        spec = replace(spec, even_if_closed=mark)
    elif spec.job_owner is not None:
        inherited.append(_FOLLOWS_MARK)
        # If a job with ``even_if_closed`` saves the schedule, ``spec`` has inherited that mark.
        # Drop it, or closing the owner would never stop the schedule.
        spec = replace(spec, even_if_closed=job_type is not None and job_type.even_if_closed)
    return replace(
        spec, tags=json.dumps(json.loads(spec.tags) | {INHERITED_OPTIONS_TAG: " ".join(inherited)})
    )


def apply_current_job_type_options(row: ScheduleRow) -> ScheduleRow:
    """Return ``row`` with its job type's current queue, priority, limits and mark.

    This only affects schedules from ``save_schedule``.
    """
    spec = row.spec
    is_saved_schedule = bool(row.shape)  # Only ``save_schedule`` fills in this column.
    if not is_saved_schedule or (job_type := registry.declared(spec.wire_name)) is None:
        return row
    keys = match_stored_keys_to_limits(job_type.limits, spec.limit_key)
    limit_key = join_limit_keys((limit, keys.get(limit.key)) for limit in job_type.limits)
    inherited = _read_followed_options(spec)
    options: dict[str, Any] = {
        option: getattr(job_type, option) for option in _INHERITED_OPTIONS if option in inherited
    }
    gains_mark = job_type.even_if_closed and _HAS_STATED_MARK not in inherited
    if _FOLLOWS_MARK in inherited or gains_mark:
        options["even_if_closed"] = job_type.even_if_closed
    return replace(row, spec=replace(spec, limit_key=limit_key, **options))


def _read_followed_options(spec: ScheduleSpec) -> list[str]:
    _tags, followed = spec.split_tags_and_followed_options()
    return followed.split()


def recompute_schedule_job_options(row: ScheduleRow) -> ScheduleRow:
    """Return ``apply_current_job_type_options(row)``, with a fresh owner, limit key and share.

    These depend on the job's arguments, so this calls the job type's ``owner``, ``by`` and
    ``share``. If that fails, the stored values apply, because one schedule must not stop the runs
    of the others.
    """
    row = apply_current_job_type_options(row)
    spec = row.spec
    is_saved_schedule = bool(row.shape)  # Only ``save_schedule`` fills in this column.
    if not is_saved_schedule or (job_type := registry.declared(spec.wire_name)) is None:
        return row
    if job_type.unique is not None:
        message = "saved schedules of %s ignore its unique=: remove it, and pass no_overlap=True"
        warn_once(message, spec.wire_name, logger="backwave")
    try:
        spec = _recompute_owner(spec, job_type)
    except Exception as error:
        message = "saved schedules of %s keep their owners: computing them raised %s"
        warn_once(message, spec.wire_name, type(error).__name__, logger="backwave")
    try:
        return replace(row, spec=_recompute_limit_key_and_share(spec, job_type))
    except Exception as error:
        message = "saved schedules of %s keep their limit keys and share: computing them raised %s"
        warn_once(message, spec.wire_name, type(error).__name__, logger="backwave")
        return replace(row, spec=spec)


def _recompute_owner(spec: ScheduleSpec, job_type: JobType[..., Any]) -> ScheduleSpec:
    """Return ``spec`` with the owner that its job type gives it now, unless one was stated."""
    is_stated = spec.job_owner is not None and _FOLLOWS_OWNER not in _read_followed_options(spec)
    if is_stated or job_type.owner is None:
        return spec
    if job_type.owner is NOBODY:
        return replace(spec, job_owner="")
    # The job type's function may be ``current_owner``. ``owned_by(NOBODY)`` keeps that from
    # returning the owner of whichever code has triggered this run.
    with _apply_carried_values_of(spec), owned_by(NOBODY):
        call = job_type.decode(spec.payload, spec.payload_version)
        owner = job_type.parameters.evaluate_key_source(job_type.owner, *call)
        if owner is None:
            return spec
        return replace(spec, job_owner="" if owner is NOBODY else format_owner(owner))


def _apply_carried_values_of(spec: ScheduleSpec) -> AbstractContextManager[None]:
    return apply_carried_values(spec.tags) if CARRY_TAG_PREFIX in spec.tags else nullcontext()


def _recompute_limit_key_and_share(spec: ScheduleSpec, job_type: JobType[..., Any]) -> ScheduleSpec:
    share = job_type.share
    limits = job_type.limits
    parameters = job_type.parameters
    if share is None and not any(limit.by for limit in limits):
        return replace(spec, share="")
    with _apply_carried_values_of(spec):
        call = job_type.decode(spec.payload, spec.payload_version)
        return replace(
            spec,
            limit_key=compute_limit_key(limits, parameters, *call),
            share="" if share is None else compute_share(share, parameters, *call),
        )
