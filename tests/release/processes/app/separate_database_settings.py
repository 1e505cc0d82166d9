"""Settings in which jobs have a database of their own. The shop is in the file ``FIELD_SHOP``.

The router only decides where tables are created. So a query to the wrong database fails.
"""

import os

from tests.release.processes.app import settings
from tests.release.processes.app.settings import *  # noqa: F403 - the app's settings, with changes below


class JobsRouter:
    def allow_migrate(self, db: str, app_label: str, **_hints: object) -> bool:
        return (db == "jobs") == (app_label == "backwave")


DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["FIELD_SHOP"]},
    "jobs": settings.DATABASES["default"],
}
DATABASE_ROUTERS = [JobsRouter()]
BACKWAVE = {**settings.BACKWAVE, "DATABASE": "jobs"}
ALLOWED_HOSTS = ["testserver"]
