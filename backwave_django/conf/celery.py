"""Whether the project has made Backwave the broker or the result backend of Celery."""

import os
from typing import Final

from django.conf import settings

_SETTING_NAMES: Final = (
    "CELERY_BROKER_URL",
    "CELERY_BROKER_WRITE_URL",
    "CELERY_RESULT_BACKEND",
    "BROKER_URL",
    "BROKER_WRITE_URL",
)
_VARIABLE_NAMES: Final = ("CELERY_BROKER_URL", "CELERY_BROKER_WRITE_URL", "CELERY_RESULT_BACKEND")


def is_celery_turned_on() -> bool:
    """Return whether a Django setting or an environment variable of Celery names ``backwave://``.

    A Celery app's own configuration doesn't count, because it may not exist when Django starts.
    """
    urls = [getattr(settings, name, None) for name in _SETTING_NAMES]
    urls += map(os.getenv, _VARIABLE_NAMES)
    return any(str(url).startswith("backwave:") for url in urls)
