"""How the runs of a saved schedule follow their job type's queue, priority, limits and share.

A deploy rewrites the schedules that the code declares, but not those from ``save_schedule``. So
their options are brought up to date when they are read.
"""

import json
from contextlib import nullcontext
from typing import Any, Final

from msgspec.structs import replace

from backwave_django.core.schedules.schedule import (
    INHERITED_OPTIONS_TAG,
    ScheduleRow,
    ScheduleSpec,
)
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.limits import (
    compute_limit_key,
    join_limit_keys,
    match_stored_keys_to_limits,
)
from backwave_django.jobs.enqueue.shares import compute_share
from backwave_django.jobs.runtime.carried import apply_carried_values
from backwave_django.jobs.tags import CARRY_TAG_PREFIX
from backwave_django.logs import warn_once

_INHERITED_OPTIONS: Final = ("queue", "priority")


def mark_inherited_options(spec: ScheduleSpec) -> ScheduleSpec:
    """Note in a tag which options are the job type's, so that later runs can follow it."""
    job_type = registry.declared(spec.wire_name)
    inherited = [
        option
        for option in _INHERITED_OPTIONS
        if getattr(spec, option) == getattr(job_type, option, None)
    ]
    return replace(
        spec, tags=json.dumps(json.loads(spec.tags) | {INHERITED_OPTIONS_TAG: " ".join(inherited)})
    )


def apply_current_job_type_options(row: ScheduleRow) -> ScheduleRow:
    """Return ``row`` with its job type's current queue, priority and limits.

    This only affects schedules from ``save_schedule``.
    """
    spec = row.spec
    is_saved_schedule = bool(row.shape)  # Only ``save_schedule`` fills in this column.
    if not is_saved_schedule or (job_type := registry.declared(spec.wire_name)) is None:
        return row
    keys = match_stored_keys_to_limits(job_type.limits, spec.limit_key)
    limit_key = join_limit_keys((limit, keys.get(limit.key)) for limit in job_type.limits)
    _tags, inherited = spec.split_tags_and_followed_options()
    options = {
        option: getattr(job_type, option) for option in _INHERITED_OPTIONS if option in inherited
    }
    return replace(row, spec=replace(spec, limit_key=limit_key, **options))


def recompute_schedule_job_options(row: ScheduleRow) -> ScheduleRow:
    """Return ``apply_current_job_type_options(row)``, with its limit keys and share recomputed.

    This calls the job type's ``by`` and ``share``. If that fails, the stored values apply, because
    one schedule must not stop the runs of the others.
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
        return replace(row, spec=_recompute_limit_key_and_share(spec, job_type))
    except Exception as error:
        message = "saved schedules of %s keep their limit keys and share: computing them raised %s"
        warn_once(message, spec.wire_name, type(error).__name__, logger="backwave")
        return row


def _recompute_limit_key_and_share(spec: ScheduleSpec, job_type: JobType[..., Any]) -> ScheduleSpec:
    share = job_type.share
    limits = job_type.limits
    parameters = job_type.parameters
    if share is None and not any(limit.by for limit in limits):
        return replace(spec, share="")
    with apply_carried_values(spec.tags) if CARRY_TAG_PREFIX in spec.tags else nullcontext():
        call = job_type.decode(spec.payload, spec.payload_version)
        return replace(
            spec,
            limit_key=compute_limit_key(limits, parameters, *call),
            share="" if share is None else compute_share(share, parameters, *call),
        )
