"""Django settings of the sample project, for tests that start real processes."""

import os

from testproject.settings import DATABASES, SECRET_KEY, USE_TZ  # noqa: F401 - settings
from tests.support.celery.mill.celery import app
from tests.support.pool_types import apply_pool_type

app.set_default()

INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django"]
CELERY_BROKER_URL = "backwave://"
BACKWAVE = {
    "GROUPS": {
        "default": {
            "QUEUES": ["default", "mail"],
            "POLL_INTERVAL": 0.1,
            "POOL_SIZE": int(os.environ.get("MILL_SLOTS", "8")),
            "LEASE_DURATION": int(os.environ.get("MILL_LEASE", "60")),
        }
    },
    "JOB_OPTIONS": {f"celery:mill.{name}": {"own_process": True} for name in ("apart", "persist")},
}
apply_pool_type(BACKWAVE)
