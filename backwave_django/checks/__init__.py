"""System checks. Each setting that cannot work has its own id and a hint with valid values.

The declaration of each setting of ``BACKWAVE`` names the id of its check; the other ids, and the
warnings, belong to the rest of the project's configuration.
"""


def register_checks() -> None:
    """Register the checks by importing their modules, even with ``PYTHON_LAZY_IMPORTS=all``."""
    from backwave_django.checks import (  # noqa: F401, PLC0415
        celery,
        databases,
        declarations,
        job_options,
        log_filters,
        mail,
        production,
        settings,
    )
