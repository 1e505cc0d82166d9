"""The jobs that the current tenant of django-tenants may reach.

The public schema reaches all.

A job's tags name its tenant. A *carried* tag is one that the ``CARRY`` setting copies from the code
that enqueues the job.
"""

from collections.abc import Iterable, Mapping
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.jobs.runtime.carried import import_tenants_module, tenant_tags
from backwave_django.jobs.runtime.context import current
from backwave_django.jobs.runtime.tenant_entries import find_tenant_entries
from backwave_django.jobs.tags import CARRY_TAG_PREFIX
from backwave_django.models import Job


def other_tenants_job_ids(**lookups: object) -> set[UUID]:
    """Return the IDs of matching jobs that belong to other tenants, except the running job."""
    if not tenant_tags():
        return set()
    rows = Job.objects.using(get_config().database).filter(**lookups).values_list("pk", "tags")
    return select_other_tenants_ids(rows)


def select_other_tenants_ids(rows: Iterable[tuple[UUID, dict[str, object]]]) -> set[UUID]:
    """Return ``other_tenants_job_ids`` of jobs whose IDs and tags have already been read."""
    current_tenant = tenant_tags()
    # Jobs of earlier releases have only the carried tag, so any other tag that a job lacks is
    # assumed to match. A job is foreign unless it then has all tags of the current tenant.
    assumed = {
        name: value for name, value in current_tenant.items() if CARRY_TAG_PREFIX not in name
    }
    foreign = {
        job_id for job_id, tags in rows if not current_tenant.items() <= (assumed | tags).items()
    }
    return foreign - {getattr(current(), "job_id", None)}


def extract_tenant_tags(tags: Mapping[str, object]) -> dict[str, object]:
    """Return the tags of a job that say which tenant it belongs to.

    A job of the public schema has none.
    """
    tenants = import_tenants_module()
    names, public = (
        ({tenants.TENANT_ID_TAG}, {tenants.public_schema()}) if tenants else (set(), set())
    )
    names |= find_tenant_entries(tenants).tag_names
    return {name: value for name, value in tags.items() if name in names and value not in public}
