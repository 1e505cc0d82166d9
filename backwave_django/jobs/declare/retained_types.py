"""Finds the job types that have a retention of their own, also among those not yet declared."""

from backwave_django.conf import get_config
from backwave_django.jobs.declare.overrides import matches_any_name
from backwave_django.jobs.declare.registry import MAIL_TYPE, registry


def list_names_with_retention_in_settings() -> list[str]:
    """Return the job names for which ``JOB_OPTIONS`` sets a retention, as far as its keys tell."""
    keys = [key for key, options in get_config().job_options.items() if "retention" in options]
    names = [key for key in keys if "*" not in key]
    if any(matches_any_name(key, [MAIL_TYPE]) for key in keys):
        names.append(MAIL_TYPE)
    return names


def has_types_with_retention() -> bool:
    """Return whether the code or the settings give any job type a retention of its own."""
    is_in_settings = any("retention" in options for options in get_config().job_options.values())
    return is_in_settings or any(registry.retention_periods().values())
