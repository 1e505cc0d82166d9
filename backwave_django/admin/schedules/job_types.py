"""The job types that the pages for schedules offer."""

from backwave_django.jobs.declare.registry import registry


def schedulable_types() -> list[str]:
    """Return the job types that users may schedule."""
    return [job_type.wire_name for job_type in registry.all() if job_type.schedulable]
