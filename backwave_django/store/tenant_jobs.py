"""The jobs that the current tenant of django-tenants may reach.

A tenant reaches only its own jobs, and the public schema reaches all.

Two kinds of tag name a job's tenant. A *carried* tag is one that the ``CARRY`` setting copies from
the code that enqueues the job, and usually has the name of the schema. The *ID tag* has the
tenant's primary key, because a new tenant may get the schema name of a deleted one.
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
    own_tags = tenant_tags()
    # Jobs of earlier releases have no ID tag. They get the current tenant's, so that their carried
    # tags alone decide.
    own_id_tag = {name: value for name, value in own_tags.items() if CARRY_TAG_PREFIX not in name}
    foreign_ids = set()
    for job_id, stored_tags in rows:
        job_tags = own_id_tag | stored_tags
        has_all_own_tags = own_tags.items() <= job_tags.items()
        if not has_all_own_tags:
            foreign_ids.add(job_id)
    running_job_id = getattr(current(), "job_id", None)
    return foreign_ids - {running_job_id}


def extract_tenant_tags(tags: Mapping[str, object]) -> dict[str, object]:
    """Return the tags of a job that say which tenant it belongs to.

    A job of the public schema has none.
    """
    tenants_module = import_tenants_module()
    # Even without django-tenants, a project may carry a tenant.
    tag_names = find_tenant_entries(tenants_module).tag_names
    public_schemas: set[str] = set()
    if tenants_module:
        tag_names = tag_names | {tenants_module.TENANT_ID_TAG}
        public_schemas.add(tenants_module.public_schema())
    return {
        name: value
        for name, value in tags.items()
        if name in tag_names and value not in public_schemas
    }
