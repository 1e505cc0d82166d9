"""Maintenance: renew leases, recover expired ones, settle, and purge."""
