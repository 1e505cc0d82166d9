"""Settings of the project. Only the broker and the backend differ between the sides."""

import os

from testproject.settings import DATABASES, SECRET_KEY, USE_TZ  # noqa: F401 - settings
from tests.release.celery.comparison.project import app  # noqa: F401 - as a project's __init__ does

INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
if os.environ["COMPARISON_URL"] == "backwave://":
    INSTALLED_APPS += ["backwave_django"]
    CELERY_BROKER_URL = "backwave://"
BACKWAVE = {
    "UNROUTABLE_GRACE": 1,
    "GROUPS": {"default": {"QUEUES": ["default", "mail"], "POLL_INTERVAL": 0.1}},
    "JOB_OPTIONS": {"celery:end.*own_process": {"own_process": True}},
}

if os.environ.get("COMPARISON_INSTRUMENTED"):
    from tests.release.celery.comparison import instrumentation

    instrumentation.switch_on()
    INSTALLED_APPS += ["django_structlog"]
    DJANGO_STRUCTLOG_CELERY_ENABLED = True
