"""The field's settings with this app, its URLconf, and a test database as Django would choose."""

from tests.fieldapp.settings import *  # noqa: F403 - the field's settings, but for what follows
from tests.fieldapp.settings import DATABASES, INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.combinations"]
ROOT_URLCONF = "tests.combinations.urls"
_default = DATABASES["default"]
# SQLite's is in memory. PostgreSQL's is the one that is migrated already.
_default["TEST"] = {} if "sqlite" in _default["ENGINE"] else {"NAME": _default["NAME"]}
