"""The rules for a unique key whose holder has an owner."""

from msgspec.structs import replace

from backwave_django.core.errors import KeyOfOtherOwner
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState


def check_owners(tables, jobs, find_blocking_ended_job):
    """Raise if the key of one of ``jobs`` belongs to another owner, in the store or the batch."""
    earlier = {}
    for job in jobs:
        if job.unique_key is None or job.is_copy:
            continue
        holder = tables.jobs.get(
            tables.live_keys.get(job.unique_key)
            or find_blocking_ended_job(tables, job.unique_key, job.if_duplicate)
        )
        if holder is None or job.unique_key in earlier:
            owner = earlier.setdefault(job.unique_key, job.owner)
        else:
            owner = None if holder.state is JobState.SUCCEEDED else holder.new.owner
        if job.if_duplicate is IfDuplicate.WAIT and not job.debounce:
            earlier[job.unique_key] = job.owner
        elif owner not in {None, job.owner}:
            raise KeyOfOtherOwner("unique", job.unique_key, "a job of another owner has this key")


def find_marked_keys(tables, jobs):
    """Return the keys of ``jobs`` whose unfinished holders are marked."""
    holders = (tables.jobs.get(tables.live_keys.get(job.unique_key)) for job in jobs)
    return {job.new.unique_key for job in holders if job and job.new.exemption is Exemption.MARKED}


def pass_on_marks(tables, jobs, results, marked_keys):
    """Mark the holders of marked duplicates, and the jobs that have replaced marked holders."""
    for job, result in zip(jobs, results, strict=True):
        row = tables.jobs[result.id]
        if result.created:
            replaces = job.if_duplicate in {IfDuplicate.REPLACE, IfDuplicate.SUPERSEDE}
            gets_mark = replaces and job.unique_key in marked_keys
        else:
            gets_mark = job.exemption is Exemption.MARKED and row.state not in TERMINAL_JOB_STATES
        if gets_mark and row.new.owner is not None:
            row.new = replace(row.new, exemption=Exemption.MARKED)
        if job.unique_key is not None and row.new.exemption is Exemption.MARKED:
            marked_keys.add(job.unique_key)
