"""System checks. Each setting that cannot work has its own id and a hint with valid values.

Importing this package registers them. The declaration of each setting of ``BACKWAVE`` names the id
of its check; the other ids, and the warnings, belong to the rest of the project's configuration.
"""

from backwave_django.checks.atomic import check_atomic
from backwave_django.checks.databases import check_caches, check_databases, check_server
from backwave_django.checks.declarations import check_own_process, check_schedules, check_slips
from backwave_django.checks.event_loop import check_event_loop
from backwave_django.checks.mail import check_admins, check_mail
from backwave_django.checks.settings import (
    check_job_options,
    check_paths,
    check_queue_settings,
    check_queues,
    check_secrets,
    check_settings,
    check_tenants,
)
from backwave_django.checks.tasks import check_backport
from backwave_django.checks.upgrades import check_old_settings, check_single_attempts

__all__ = [
    "check_admins",
    "check_atomic",
    "check_backport",
    "check_caches",
    "check_databases",
    "check_event_loop",
    "check_job_options",
    "check_mail",
    "check_old_settings",
    "check_own_process",
    "check_paths",
    "check_queue_settings",
    "check_queues",
    "check_schedules",
    "check_secrets",
    "check_server",
    "check_settings",
    "check_single_attempts",
    "check_slips",
    "check_tenants",
]
