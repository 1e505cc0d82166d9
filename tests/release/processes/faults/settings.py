"""The settings of ``processes.app``, with more jobs and database settings from the environment.

``GROUND_DATABASE`` is a JSON object of settings for the database. Its ``OPTIONS`` are added to the
existing ones, and a null value removes one. ``GROUND_DIRECT`` is the URL of a further database,
``direct``.
"""

import json
import os

from testproject.settings import env
from tests.release.processes.app.settings import *  # noqa: F403 - the app's settings, with changes below
from tests.release.processes.app.settings import DATABASES
from tests.release.processes.app.settings import INSTALLED_APPS as FIELD_APPS

INSTALLED_APPS = [*FIELD_APPS, "tests.release.processes.faults"]

_overrides = json.loads(os.environ.get("GROUND_DATABASE", "{}"))
_options = {**DATABASES["default"].get("OPTIONS", {}), **_overrides.pop("OPTIONS", {})}
DATABASES["default"].update(_overrides)
DATABASES["default"]["OPTIONS"] = {
    name: value for name, value in _options.items() if value is not None
}
if "GROUND_DIRECT" in os.environ:
    DATABASES["direct"] = env.db_url("GROUND_DIRECT")
