"""The backend for Django's tasks.

``TASKS = {"default": {"BACKEND": "backwave_django.tasks.BackwaveBackend"}}``: from there on, a
function under ``@task`` is a job type like any other.

Celery, huey and others import the module ``tasks`` of each installed app. So this module also loads
without Django's task framework, and only its names then raise ``ImportError``.
"""

__all__ = ["BackwaveBackend", "BackwaveTask", "job_of", "job_options"]

try:
    from backwave_django.jobs.tasks.adapter import job_of, job_options
    from backwave_django.jobs.tasks.backend import BackwaveBackend, BackwaveTask
except ImportError as error:
    if error.name != "django_tasks":
        raise
    _IMPORT_ERROR_MESSAGE = str(error)

    def __getattr__(name: str) -> object:
        """Raise an ``ImportError`` that names the missing package."""
        raise ImportError(_IMPORT_ERROR_MESSAGE) if name in __all__ else AttributeError(name)
