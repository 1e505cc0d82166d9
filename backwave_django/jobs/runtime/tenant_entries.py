"""Finds out which entries of ``BACKWAVE["CARRY"]`` carry the tenant.

Each entry has a name, a reader and an applier; see ``carried``. A project cannot rename an entry,
because waiting jobs have the name in their tags. So the tenant's entry may have any name, and is
recognized by its functions: they are known ones, or the reader returns another value inside a
tenant than outside. Only as a last resort do the names ``tenant`` and ``tenant_id`` count.
"""

from types import ModuleType
from typing import Final, NamedTuple

from django.utils.module_loading import import_string

from backwave_django.conf import get_config
from backwave_django.jobs.tags import CARRY_TAG_PREFIX

#: The functions that return or take the name of a schema.
_SCHEMA_FUNCTIONS: Final = frozenset(
    {
        "backwave_django.tenants.current_schema",
        "backwave_django.tenants.in_schema",
        "django_tenants.utils.schema_context",
    }
)
#: With these names, a project states a tenant that is not read from django-tenants.
_STATED_NAMES: Final = frozenset({"tenant", "tenant_id"})
_FAILED: Final = sentinel("_FAILED")


class TenantEntries(NamedTuple):
    """The entries that carry the tenant, and whether their values are names of schemas."""

    names: list[str]
    have_schemas: bool

    @property
    def tag_names(self) -> set[str]:
        """The names of the tags in which jobs have the values."""
        return {CARRY_TAG_PREFIX + name for name in self.names}


def find_tenant_entries(tenants: ModuleType | None) -> TenantEntries:
    """Return the entries that carry the tenant. ``tenants`` is ``import_tenants_module()``."""
    entries = get_config().carry
    if known := [name for name in entries if not _SCHEMA_FUNCTIONS.isdisjoint(entries[name])]:
        return TenantEntries(known, have_schemas=True)
    if tenants is not None and (found := _compare_with_public_schema(tenants)).names:
        return found
    return TenantEntries([name for name in entries if name in _STATED_NAMES], have_schemas=False)


def _compare_with_public_schema(tenants: ModuleType) -> TenantEntries:
    """Return the entries that read another value in a tenant than in the public schema."""
    with tenants.in_any_tenant() as schema:
        values = _read_entries()
    with tenants.in_public_schema():
        public_values = _read_entries()
    # Outside any tenant, ``in_any_tenant`` uses a fake one, which has no schema. A reader that
    # fails there needs a real tenant, so it counts too.
    names = [
        name for name, value in values.items() if value is _FAILED or value != public_values[name]
    ]
    if with_schema := [name for name in names if values[name] == schema]:
        return TenantEntries(with_schema, have_schemas=True)
    # Without the schema's name, jobs may carry the tenant's key or domain.
    return TenantEntries(names, have_schemas=False)


def _read_entries() -> dict[str, object]:
    return {name: _read(reader_path) for name, (reader_path, _apply) in get_config().carry.items()}


def _read(reader_path: str) -> object:
    try:
        return import_string(reader_path)()
    except Exception:  # It may need a tenant.
        return _FAILED
