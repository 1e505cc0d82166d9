"""Which entries of ``BACKWAVE["CARRY"]`` carry the tenant.

Entries keep the names that a project gave them, because waiting jobs have those in their tags. So
what counts is what an entry's functions do, and not the words in its name or in their paths.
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
    # A reader that fails for a stand-in needs a real tenant.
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
