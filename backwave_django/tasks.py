"""The backend for Django's tasks.

``TASKS = {"default": {"BACKEND": "backwave_django.tasks.BackwaveBackend"}}``: from there on, a
function under ``@task`` is a job type like any other.
"""

from backwave_django.jobs.tasks.adapter import job_of, job_options
from backwave_django.jobs.tasks.backend import BackwaveBackend, BackwaveTask

__all__ = ["BackwaveBackend", "BackwaveTask", "job_of", "job_options"]
