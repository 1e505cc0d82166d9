"""An ``EXTRA_SET_TENANT_METHOD`` that keeps a replica in the same tenant."""

from django.db import connections


def switch_replica_too(database, tenant):
    if database.alias == "default":
        connections["replica"].set_tenant(tenant)
