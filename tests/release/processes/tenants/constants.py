"""A module that a tenant is the first to import."""

from tests.release.processes.tenants.jobs import child

CALL = child.s("constant")
