"""The jobs that the current tenant of django-tenants may reach.

The public schema reaches all.

A job's tags name its tenant. A *carried* tag is one that the ``CARRY`` setting copies from the code
that enqueues the job.
"""

from collections.abc import Iterable, Mapping
from typing import Final
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.jobs.runtime.carried import import_tenants_module, tenant_tags
from backwave_django.jobs.runtime.context import current
from backwave_django.jobs.tags import CARRY_TAG_PREFIX
from backwave_django.models import Job

#: The functions of ``CARRY`` that return or take the name of a schema.
_SCHEMA_FUNCTIONS: Final = frozenset(
    {
        "backwave_django.tenants.current_schema",
        "backwave_django.tenants.in_schema",
        "django_tenants.utils.schema_context",
    }
)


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


def list_schema_tag_names() -> set[str]:
    """Return the names of the carried tags that are known to hold the name of a schema."""
    return {
        CARRY_TAG_PREFIX + name
        for name, paths in get_config().carry.items()
        if not _SCHEMA_FUNCTIONS.isdisjoint(paths)
    }


def _guess_tenant_tag_names() -> set[str]:
    """Return the names of the carried tags whose entries mention a tenant or a schema."""
    return {
        CARRY_TAG_PREFIX + entry[0]
        for entry in get_config().carry.items()
        if any(word in repr(entry).lower() for word in ("tenant", "schema"))
    }


def extract_tenant_tags(tags: Mapping[str, object]) -> dict[str, object]:
    """Return the tags of a job that say which tenant it belongs to.

    A job of the public schema has none.
    """
    tenants = import_tenants_module()
    names, public = (
        ({tenants.TENANT_ID_TAG}, {tenants.public_schema()}) if tenants else (set(), set())
    )
    names |= list_schema_tag_names() or _guess_tenant_tag_names()
    return {name: value for name, value in tags.items() if name in names and value not in public}
