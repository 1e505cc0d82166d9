"""Refuses an enqueue whose unique key belongs to a job of another tenant (django-tenants).

Backwave does not add the tenant to a key, because new keys would then not match those of stored
jobs. So two tenants can collide on one key. The public schema counts as a tenant here, and owns
all jobs that carry none.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import OuterRef, Q, QuerySet, Subquery

from backwave_django import tenants
from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption, UnknownParent
from backwave_django.core.lifecycle.job import EnqueueResult, IfDuplicate, NewJob
from backwave_django.core.lifecycle.states import Cause
from backwave_django.jobs.runtime.carried import tenant_tags
from backwave_django.jobs.runtime.tenant_entries import find_tenant_entries
from backwave_django.jobs.tags import InsertJobs
from backwave_django.models import Job
from backwave_django.store.tenant_jobs import other_tenants_job_ids


def insert_with_tenant_checks(
    insert: InsertJobs, jobs: Sequence[NewJob]
) -> tuple[EnqueueResult, ...]:
    """Return ``insert(jobs)``, unless a unique key or a parent belongs to another tenant.

    For such a key, this raises ``InvalidOption`` and writes nothing. Keys are checked after the
    write, because only the write waits for other transactions with the same key. For such a parent,
    whose output the job could read, this raises ``UnknownParent``.
    """
    named_parents = {parent for job in jobs for parent, _mode in job.parents}
    if stored_parents := named_parents - {job.id for job in jobs}:
        _raise_if_parent_is_foreign(stored_parents)
    if all(job.unique_key is None for job in jobs):
        return insert(jobs)
    rows = Job.objects.using(get_config().database)
    # Debouncing overwrites the tags of the waiting job, so those are read before.
    debounced = [job.unique_key for job in jobs if job.debounce is not None]
    tags_by_job = dict(rows.filter(unique_live__in=debounced).values_list("pk", "tags"))
    # A refusal must undo the write. That needs no transaction for a single job that neither
    # debounces nor cancels, because it is refused only as a duplicate, which was not inserted.
    may_cancel = jobs[0].if_duplicate in {IfDuplicate.REPLACE, IfDuplicate.SUPERSEDE}
    may_roll_back = len(jobs) > 1 or debounced or may_cancel
    while True:
        with transaction.atomic(using=rows.db) if may_roll_back else nullcontext():
            results = insert(jobs)
            collisions = _pair_with_existing_jobs(rows, list(zip(jobs, results, strict=True)))
            unread_ids = {stored_id for _job, stored_id in collisions} - tags_by_job.keys()
            unread_rows = rows.filter(pk__in=unread_ids)
            # The check needs the old tags of each job that a debounce has overwritten. If one of
            # these jobs appeared after the tags were read, roll back, read them, and try again.
            if all(
                job.debounce is None or stored_id in tags_by_job for job, stored_id in collisions
            ):
                _raise_if_tenants_differ(
                    collisions, tags_by_job | dict(unread_rows.values_list("pk", "tags"))
                )
                return results
            transaction.set_rollback(True, using=rows.db)  # The waiting job came just now.
        tags_by_job |= dict(unread_rows.values_list("pk", "tags"))


def _raise_if_parent_is_foreign(parents: set[UUID]) -> None:
    """Raise ``UnknownParent`` for a parent of another tenant. The public schema is allowed."""
    with tenants.in_commit_callback_tenant():
        # A job of the public schema either has no tenant's tag, or has one with that schema's name.
        public = [{name: tenants.public_schema()} for name in tenant_tags()]
        foreign = other_tenants_job_ids(pk__in=parents, tags__has_any_keys=list(tenant_tags()))
        in_public = [other_tenants_job_ids(pk__in=foreign, tags__contains=tags) for tags in public]
        if refused := foreign.difference(*in_public):
            raise UnknownParent(sorted(refused))


def _pair_with_existing_jobs(
    rows: QuerySet[Job], pairs: Sequence[tuple[NewJob, EnqueueResult]]
) -> list[tuple[NewJob, UUID]]:
    """Return each new job that duplicates or replaces a stored job, with that job's ID."""
    new_ids = {job.id for job, _result in pairs}
    # The result for a duplicate has the ID of the job that already holds the key.
    collisions = [(job, result.id) for job, result in pairs if result.id not in new_ids]
    new = {job.id: job for job, result in pairs if result.created}
    # A job that replaces another is created, so the results do not name the old one. That is the
    # newest other job with the key, if it was cancelled as superseded.
    if replacing := [key for key, job in new.items() if job.if_duplicate is IfDuplicate.REPLACE]:
        earlier = rows.filter(unique_key=OuterRef("unique_key")).exclude(pk__in=replacing)
        last = Subquery(earlier.order_by("-pk").values("pk")[:1])
        new_by_previous = dict(rows.filter(pk__in=replacing).values_list(last, "pk"))
        replaced = rows.filter(pk__in=new_by_previous, cause=Cause.SUPERSEDED).values_list(
            "pk", flat=True
        )
        collisions += [(new[new_by_previous[job_id]], job_id) for job_id in replaced]
    # A superseding job collides with the jobs that it has just cancelled, and with unfinished ones.
    superseding = {
        job.unique_key: job for job in new.values() if job.if_duplicate is IfDuplicate.SUPERSEDE
    }
    if superseding:
        began_at = min(result.created_at for _job, result in pairs if result.created_at)
        is_cancelled = Q(cause=Cause.SUPERSEDED, terminal_at__gte=began_at)
        older = rows.filter(is_cancelled | Q(terminal_at=None), unique_key__in=superseding)
        collisions += [(superseding[key], pk) for key, pk in older.values_list("unique_key", "pk")]
    return collisions


def _list_tags_that_name_a_schema() -> set[str]:
    """Return the tags to compare in the public schema, which has no tags of its own."""
    entries = find_tenant_entries(tenants)
    if entries.have_schemas:
        return {tenants.TENANT_ID_TAG, *entries.tag_names}
    return {tenants.TENANT_ID_TAG}


def _raise_if_tenants_differ(
    collisions: Sequence[tuple[NewJob, UUID]], stored: Mapping[UUID, Any]
) -> None:
    """Raise if a new job and the stored job with its unique key have different tenants."""
    if not collisions:
        return
    with tenants.in_commit_callback_tenant():
        names = set(tenant_tags()) or _list_tags_that_name_a_schema()
    # A job of the public schema carries its name, or else no tenant at all.
    public = tenants.public_schema()
    for job, stored_id in collisions:
        if (stored_tags := stored.get(stored_id)) is None:
            continue  # It has just been purged.
        new_tags = json.loads(job.tags)
        # Jobs of earlier releases lack the tenant's ID, so only their carried tags are compared.
        if any(
            new_tags.get(name, public) != stored_tags.get(name, public)
            for name in names
            if name in stored_tags or name != tenants.TENANT_ID_TAG
        ):
            hint = (
                "another tenant's job has this key, or a job of the public schema: put the "
                "schema's name into the key"
            )
            raise InvalidOption("unique", job.unique_key, hint)
