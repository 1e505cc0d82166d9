"""A module that a tenant is the first to import."""

from tests.e2e.tenants.jobs import child

CALL = child.s("constant")
