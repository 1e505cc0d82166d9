"""The studio's settings."""

from celery import Celery

from testproject.settings import DATABASES, SECRET_KEY, USE_TZ  # noqa: F401 - settings
from tests.support.pool_types import apply_pool_type

INSTALLED_APPS = [
    *("django.contrib.auth", "django.contrib.contenttypes"),
    *("backwave_django", "tests.release.processes.studio"),
]
ROOT_URLCONF = "tests.release.processes.studio.urls"
TASKS = {"default": {"BACKEND": "backwave_django.tasks.BackwaveBackend"}}
BACKWAVE = {
    "GROUPS": {"default": {"POLL_INTERVAL": 0.1}},
    "JOB_OPTIONS": {"celery:*_apart": {"own_process": True}},
}
apply_pool_type(BACKWAVE)
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "backwave://"
CELERY_BROKER_TRANSPORT_OPTIONS = {"pool": "threads"}
CELERY_IMPORTS = ["tests.release.processes.studio.tasks"]

app = Celery("studio")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.set_default()
