"""System checks. Each setting that cannot work has its own id and a hint with valid values.

Importing this package registers them. The declaration of each setting of ``BACKWAVE`` names the id
of its check; the other ids, and the warnings, belong to the rest of the project's configuration.
"""

from backwave_django.checks import (  # noqa: F401 - Importing them registers their checks.
    celery,
    databases,
    declarations,
    job_options,
    log_filters,
    mail,
    production,
    settings,
)
