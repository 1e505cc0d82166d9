"""The two functions that carry a tenant of django-tenants into jobs.

Name them in the settings::

    TENANT = ("backwave_django.tenants.current_schema", "backwave_django.tenants.in_schema")
    BACKWAVE = {"CARRY": {"tenant": TENANT}}

Only those two are public. Backwave uses the rest of this module to check that a job's tenant still
exists, to remember which tenant registered an ``on_commit`` callback, and to keep the content types
of tenants apart.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from copy import copy
from functools import cache
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core.exceptions import SynchronousOnlyOperation
from django.db import connections
from django.db.models import Model
from django_tenants import utils
from django_tenants.routers import TenantSyncRouter

from backwave_django.core.signals import GiveUp

__all__ = ["current_schema", "in_schema"]

#: The tag with the tenant's primary key. A new tenant may get the schema name of a deleted one.
TENANT_ID_TAG: Final = "backwave.tenant_id"
#: The schema name and primary key of the fake tenant that ``in_any_tenant`` makes.
_STAND_IN: Final = "backwave_stand_in"
#: The locks of this session show whether its own transaction is dropping a schema, or has written
#: to the table of tenants.
_SELECT_HOLDS_LOCK_PREFIX: Final = (
    "SELECT count(*) > 0 FROM pg_locks WHERE pid = pg_backend_pid() AND "
)
_SELECT_IS_DROPPING_SCHEMA: Final = (
    _SELECT_HOLDS_LOCK_PREFIX
    + "classid = 'pg_namespace'::regclass AND mode = 'AccessExclusiveLock'"
)
_SELECT_IS_WRITING_TO_TABLE: Final = (
    _SELECT_HOLDS_LOCK_PREFIX + "relation = to_regclass(%s) AND mode = 'RowExclusiveLock'"
)
#: During a commit callback: the connection's tenant at its start, and the one that registered it.
_commit_callback_tenants: Final[ContextVar[tuple[Any, Any] | None]] = ContextVar(
    "backwave_callback", default=None
)


def current_schema() -> str | None:
    """Return the schema name of the current tenant, or ``None`` if there is no tenant.

    A job that an ``on_commit`` callback enqueues gets the tenant in which the callback was
    registered, unless the callback enters one itself. In a tenant, an enqueue with a unique key
    behaves as if inside ``atomic()`` if it replaces, debounces or enqueues several jobs.
    """
    connection = _get_tenant_connection()
    # The public schema may have a tenant too.
    has_tenant_row = isinstance(connection.tenant, Model)
    return connection.schema_name if has_tenant_row else current_non_public_schema()


@contextmanager
def in_schema(schema_name: str) -> Iterator[None]:
    """Run a block with the tenant of this schema as ``connection.tenant``, as in a request.

    Raises ``GiveUp`` if there is no such tenant. If a tenant is deleted while its job runs, the
    job is dead-lettered before its next step starts, and before its next chunk, checkpoint or
    ``atomic=True`` transaction commits. Nothing checks the writes that it commits by itself.
    """
    tenant = _query_tenants_by_schema(schema_name).first()
    if tenant is None and schema_name != utils.get_public_schema_name():
        raise GiveUp(f"the tenant with schema {schema_name!r} no longer exists")
    if tenant is not None and hasattr(settings, "TENANT_DOMAIN_MODEL"):
        tenant.domain_url = getattr(tenant.get_primary_domain(), "domain", None)
    with utils.schema_context(schema_name) if tenant is None else utils.tenant_context(tenant):
        yield


def current_non_public_schema() -> str | None:
    """Return the name of the current schema, unless that is the public one."""
    name: str = _get_tenant_connection().schema_name
    return None if name == utils.get_public_schema_name() else name


def public_schema() -> str:
    """Return the name of the public schema."""
    return str(utils.get_public_schema_name())


def database_alias() -> str:
    """Return the alias of the database that has the tenants."""
    return str(utils.get_tenant_database_alias())


def get_schema_for_new_job() -> str | None:
    """Return the tenant schema that a job enqueued now belongs to.

    Returns ``None`` for the public schema.
    """
    with in_commit_callback_tenant():
        return current_non_public_schema()


def in_commit_callback_tenant() -> AbstractContextManager[object]:
    """Return a context manager for the tenant that registered the running ``on_commit`` callback.

    It changes nothing outside such a callback, or if the callback has entered a tenant itself.
    """
    callback_tenants = _commit_callback_tenants.get()
    if callback_tenants is None:
        return nullcontext()
    tenant_at_start, registering_tenant = callback_tenants
    if tenant_at_start is not _get_tenant_connection().tenant:
        return nullcontext()
    manager: AbstractContextManager[object] = utils.tenant_context(registering_tenant)
    return manager


class _SavepointsWithTenant(set[str]):
    """Django's set of savepoints for an ``on_commit`` callback, plus the registering tenant."""

    tenant: Any


@cache
def patch_on_commit_to_track_tenant() -> None:
    """Patch ``on_commit`` so that each callback remembers the tenant that registered it.

    Another tenant may be active when the transaction commits.
    """
    connection_class: Any = type(_get_tenant_connection())
    original_on_commit = connection_class.on_commit
    original_run_hooks = connection_class.run_and_clear_commit_hooks

    def on_commit(self: Any, *args: Any, **kwargs: Any) -> None:
        original_on_commit(self, *args, **kwargs)
        if self.in_atomic_block:
            # Django has just appended a tuple of savepoints, callback and options. The tenant is
            # attached to its first item, so that the tuple keeps its shape and its callback.
            savepoints, *rest = self.run_on_commit[-1]
            tagged_savepoints = _SavepointsWithTenant(savepoints)
            tagged_savepoints.tenant = _get_tenant_connection().tenant
            self.run_on_commit[-1] = (tagged_savepoints, *rest)

    def run_and_clear_commit_hooks(self: Any) -> None:
        self.run_on_commit = [
            (
                tagged_savepoints,
                _wrap_callback_with_tenant(callback, getattr(tagged_savepoints, "tenant", None)),
                *rest,
            )
            for tagged_savepoints, callback, *rest in self.run_on_commit
        ]
        original_run_hooks(self)

    # Only the database backend of django-tenants has this method.
    if hasattr(connection_class, "set_tenant"):
        connection_class.on_commit = on_commit
        connection_class.run_and_clear_commit_hooks = run_and_clear_commit_hooks


def _wrap_callback_with_tenant(call: Callable[[], object], tenant: Any) -> Callable[[], object]:
    """Return a callback during which ``in_commit_callback_tenant`` enters ``tenant``.

    The callback itself still runs in whichever tenant is active at the commit.
    """
    connection = _get_tenant_connection()
    if tenant is None or tenant.schema_name == connection.schema_name:
        return call

    def callback() -> None:
        original_tenant = connection.tenant
        # The callback may itself enter the tenant that is already active. Put a copy on the
        # connection, so that ``in_commit_callback_tenant`` can tell by identity whether it has.
        tenant_copy = connection.tenant = copy(original_tenant)
        token = _commit_callback_tenants.set((tenant_copy, tenant))
        try:
            call()
        finally:
            _commit_callback_tenants.reset(token)
            if connection.tenant is tenant_copy:
                connection.tenant = original_tenant

    return callback


def in_public_schema() -> AbstractContextManager[object]:
    """Run a block in the public schema."""
    manager: AbstractContextManager[object] = utils.schema_context(utils.get_public_schema_name())
    return manager


@contextmanager
def in_any_tenant() -> Iterator[str]:
    """Run a block in the current tenant, or else with a stand-in for one. Yields its schema name.

    This serves to find the ``CARRY`` entries whose values depend on the tenant.

    Only the connection's attributes show the stand-in. A real switch would pass it to the project's
    ``EXTRA_SET_TENANT_METHOD_PATH``, although it has no schema.
    """
    connection = _get_tenant_connection()
    if current_non_public_schema():
        yield connection.schema_name
        return
    original = connection.tenant, connection.schema_name
    connection.tenant = utils.get_tenant_model()(pk=_STAND_IN, schema_name=_STAND_IN)
    connection.schema_name = _STAND_IN
    try:
        yield _STAND_IN
    finally:
        connection.tenant, connection.schema_name = original


def build_tenant_id_tag(carried: Mapping[str, object]) -> dict[str, str]:
    """Return a job tag with the current tenant's primary key.

    The result is empty unless ``carried`` names the tenant's schema.
    """
    schema = current_non_public_schema()
    tenant_pk = (
        _get_tenant_pk(schema) if schema is not None and schema in carried.values() else None
    )
    return {} if tenant_pk is None else {TENANT_ID_TAG: tenant_pk}


def verify_job_tenant(tags: Mapping[str, object]) -> None:
    """Raise ``GiveUp`` unless the current schema exists, and belongs to the tenant of a job.

    PostgreSQL skips a missing schema, so the job would use the tables of the public one.
    """
    schema = current_non_public_schema()
    if schema is None:
        return
    if not utils.schema_exists(schema, utils.get_tenant_database_alias()):
        raise GiveUp(f"the schema {schema!r} of this job's tenant no longer exists")
    if TENANT_ID_TAG in tags and tags[TENANT_ID_TAG] != _get_tenant_pk(schema):
        raise GiveUp(f"the tenant that enqueued this job in schema {schema!r} no longer exists")


def make_tenant_deletion_check() -> Callable[[], None] | None:
    """Return a function that raises ``GiveUp`` once the current tenant has been deleted.

    The function does not raise if the job's own open transaction is deleting the tenant, so that
    such a job can commit. The result is ``None`` in the public schema, which needs no check.
    """
    schema = current_non_public_schema()
    if schema is None:
        return None
    tenant_pk = _get_tenant_pk(schema)

    def check() -> None:
        # Unlike pg_namespace, this sees what the search path sees, at any isolation level.
        has_schema = _query_boolean("SELECT to_regnamespace(quote_ident(%s)) IS NOT NULL", schema)
        if not has_schema and not _query_boolean(_SELECT_IS_DROPPING_SCHEMA):
            raise GiveUp(f"the schema {schema!r} of this job's tenant no longer exists")
        table = utils.get_tenant_model()._meta.db_table  # noqa: SLF001 - documented
        is_missing = (
            tenant_pk is not None
            and not _query_tenants_by_schema(schema).filter(pk=tenant_pk).exists()
        )
        if is_missing and not _query_boolean(
            _SELECT_IS_WRITING_TO_TABLE, _get_tenant_connection().ops.quote_name(table)
        ):
            raise GiveUp(f"the tenant that enqueued this job in schema {schema!r} no longer exists")

    return check


def _query_boolean(sql: str, *params: str) -> bool:
    with _get_tenant_connection().cursor() as cursor:
        cursor.execute(sql, params)
        return bool(cursor.fetchone()[0])


def is_per_tenant_model(subject: str) -> bool:
    """Return whether a job's ``about`` names a model of which each tenant has its own table."""
    if utils.has_multi_type_tenants():
        tenant_types = utils.get_tenant_types()
        tenant_apps = [
            app
            for name in tenant_types
            if name != public_schema()
            for app in tenant_types[name]["APPS"]
        ]
    else:
        tenant_apps = list(getattr(settings, "TENANT_APPS", ()))
    return _is_model_of_apps(subject, tenant_apps)


def is_shared_model(subject: str) -> bool:
    """Return whether ``subject`` names a model that has a table in the public schema."""
    if utils.has_multi_type_tenants():
        return _is_model_of_apps(subject, utils.get_tenant_types()[public_schema()]["APPS"])
    return _is_model_of_apps(subject, list(getattr(settings, "SHARED_APPS", ())))


def _is_model_of_apps(subject: str, app_names: list[str]) -> bool:
    try:
        app_label = apps.get_model(subject.partition(":")[0])._meta.app_label  # noqa: SLF001 - documented
    except LookupError, ValueError:  # Any string may be a subject.
        return False
    return bool(TenantSyncRouter().app_in_list(app_label, app_names))


def install_per_schema_content_type_cache() -> None:
    """Give each schema its own cache of content types, whose IDs differ between tenants.

    django-tenants empties the one cache at each switch, but jobs of several tenants run at once.
    """
    if not apps.is_installed("django.contrib.contenttypes"):
        return
    model: Any = apps.get_model("contenttypes", "ContentType")
    for manager in (model.objects, *model._meta.local_managers):  # noqa: SLF001 - documented
        vars(manager)["_cache"] = _content_type_cache


class _PerSchemaCache(dict[object, Any]):
    """A cache for ``ContentTypeManager`` that has separate entries for each schema."""

    def __getitem__(self, alias: object) -> Any:
        return super().__getitem__((alias, _get_tenant_connection().schema_name))

    def setdefault(self, alias: object, default: Any = None) -> Any:
        return super().setdefault((alias, _get_tenant_connection().schema_name), default)


_content_type_cache: Final = _PerSchemaCache()


def find_tenant_row(schema: str) -> Model | None:
    """Return the tenant that has a schema, with only its key loaded, or ``None``."""
    row: Model | None = _query_tenants_by_schema(schema).only("pk").first()
    return row


def _get_tenant_pk(schema: str) -> str | None:
    tenant = _get_tenant_connection().tenant
    if isinstance(tenant, Model):
        return str(tenant.pk)
    # ``schema_context`` sets a fake tenant without a primary key, so query for the key. That is
    # not allowed on an event loop, so remember the last result on the fake tenant, as a fallback.
    has_fallback = hasattr(tenant, "backwave_pk")
    with suppress(SynchronousOnlyOperation) if has_fallback else nullcontext():
        row = find_tenant_row(schema)
        tenant.backwave_pk = None if row is None else str(row.pk)
    tenant_pk: str | None = tenant.backwave_pk
    return tenant_pk


def _query_tenants_by_schema(schema: str) -> Any:
    # The default manager may hide tenants, and a replica may not have a new one yet.
    manager = utils.get_tenant_model()._base_manager  # noqa: SLF001 - documented
    return manager.using(utils.get_tenant_database_alias()).filter(schema_name=schema)


def _get_tenant_connection() -> Any:
    return connections[utils.get_tenant_database_alias()]
