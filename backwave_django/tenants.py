"""The two functions that carry a tenant of django-tenants into jobs.

Name them in the settings::

    TENANT = ("backwave_django.tenants.current_schema", "backwave_django.tenants.in_schema")
    BACKWAVE = {"CARRY": {"tenant": TENANT}}
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from django.apps import apps
from django.conf import settings
from django.db import connections
from django.db.models import Model
from django_tenants import utils

from backwave_django.core.signals import GiveUp

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from contextlib import AbstractContextManager

__all__ = ["current_schema", "in_schema"]

#: The tag with the tenant's primary key. A new tenant may get the schema name of a deleted one.
_KEY: Final = "backwave.tenant_id"


def current_schema() -> str | None:
    """Return the schema name of the current tenant, or ``None`` if there is no tenant."""
    connection = _connection()
    is_row = isinstance(connection.tenant, Model)  # The public schema may have a tenant too.
    return connection.schema_name if is_row else private_schema()


@contextmanager
def in_schema(schema_name: str) -> Iterator[None]:
    """Run a block with the tenant of this schema as ``connection.tenant``, as in a request.

    Raises ``GiveUp`` if there is no such tenant.
    """
    tenant = _rows(schema_name).first()
    if tenant is None and schema_name != utils.get_public_schema_name():
        raise GiveUp(f"the tenant with schema {schema_name!r} no longer exists")
    if tenant is not None and hasattr(settings, "TENANT_DOMAIN_MODEL"):
        tenant.domain_url = getattr(tenant.get_primary_domain(), "domain", None)
    with utils.schema_context(schema_name) if tenant is None else utils.tenant_context(tenant):
        yield


def private_schema() -> str | None:
    """Return the name of the current schema, unless that is the public one."""
    name: str = _connection().schema_name
    return None if name == utils.get_public_schema_name() else name


def in_public() -> AbstractContextManager[object]:
    """Run a block in the public schema."""
    manager: AbstractContextManager[object] = utils.schema_context(utils.get_public_schema_name())
    return manager


def identity(carried: Mapping[str, object]) -> dict[str, str]:
    """Return the tag that ``verify`` reads, for a job that carries the current schema."""
    schema = private_schema()
    key = _key(schema) if schema is not None and schema in carried.values() else None
    return {} if key is None else {_KEY: key}


def verify(tags: Mapping[str, object]) -> None:
    """Raise ``GiveUp`` unless the current schema exists, and belongs to the tenant of a job.

    PostgreSQL skips a missing schema, so the job would use the tables of the public one.
    """
    schema = private_schema()
    if schema is None:
        return
    if not utils.schema_exists(schema, utils.get_tenant_database_alias()):
        raise GiveUp(f"the schema {schema!r} of this job's tenant no longer exists")
    if _KEY in tags and tags[_KEY] != _key(schema):
        raise GiveUp(f"the tenant that enqueued this job in schema {schema!r} no longer exists")


def separate_content_types() -> None:
    """Give each schema its own cache of content types, whose IDs differ between tenants.

    django-tenants empties the one cache at each switch, but jobs of several tenants run at once.
    """
    if not apps.is_installed("django.contrib.contenttypes"):
        return
    model: Any = apps.get_model("contenttypes", "ContentType")
    for manager in (model.objects, *model._meta.local_managers):  # noqa: SLF001 - documented
        vars(manager)["_cache"] = _content_types


class _BySchema(dict[object, Any]):
    """A cache as ``ContentTypeManager`` uses it. Its keys are the aliases of databases."""

    def __getitem__(self, alias: object) -> Any:
        return super().__getitem__((alias, _connection().schema_name))

    def setdefault(self, alias: object, default: Any = None) -> Any:
        return super().setdefault((alias, _connection().schema_name), default)


_content_types: Final = _BySchema()


def _key(schema: str) -> str | None:
    tenant = _connection().tenant
    row = tenant if isinstance(tenant, Model) else _rows(schema).only("pk").first()
    return None if row is None else str(row.pk)


def _rows(schema: str) -> Any:
    # The default manager may hide tenants, and a replica may not have a new one yet.
    manager = utils.get_tenant_model()._base_manager  # noqa: SLF001 - documented
    return manager.using(utils.get_tenant_database_alias()).filter(schema_name=schema)


def _connection() -> Any:
    return connections[utils.get_tenant_database_alias()]
