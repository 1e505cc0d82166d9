"""Settings for the search, and for its real pumps."""

from testproject.settings import DATABASES, SECRET_KEY, USE_TZ  # noqa: F401 - settings

INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "backwave_django",
    "tests.release.durable_functions",
]
BACKWAVE = {"GROUPS": {"default": {"QUEUES": ["default", "parts"], "POLL_INTERVAL": 0.2}}}
