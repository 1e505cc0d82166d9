"""Settings of the mill, for real processes."""

from testproject.settings import DATABASES, SECRET_KEY, USE_TZ  # noqa: F401 - settings
from tests.celery.mill.celery import app

app.set_default()

INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django"]
BACKWAVE = {
    "GROUPS": {"default": {"QUEUES": ["default", "mail"], "POLL_INTERVAL": 0.1}},
    "JOB_OPTIONS": {"celery:mill.apart": {"own_process": True}},
}
