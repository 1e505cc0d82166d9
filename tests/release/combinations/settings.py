"""The settings of ``processes.app`` with this app, its URLconf, and Django's test database."""

from tests.release.processes.app.settings import *  # noqa: F403 - the app's settings, with changes below
from tests.release.processes.app.settings import BACKWAVE, DATABASES, INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.release.combinations"]
ROOT_URLCONF = "tests.release.combinations.urls"
_default = DATABASES["default"]
# SQLite's is in memory. PostgreSQL's is the one that is migrated already.
_default["TEST"] = {} if "sqlite" in _default["ENGINE"] else {"NAME": _default["NAME"]}

_OURS, _REAL = "backwave_django.mail.EmailBackend", "tests.release.combinations.jobs.MailsAsGroups"
_LANGUAGE = ("django.utils.translation.get_language", "django.utils.translation.override")
BACKWAVE |= {
    "ALERTS": "builtins.print",
    "CARRY": {"language": _LANGUAGE},
    "MAIL": {"BACKEND": _REAL},
    "SECRET_KEYS": ["A" * 43 + "="],
}
_THROUGH_JOBS = {"BACKEND": _OURS, "OPTIONS": {"using": "real"}}
#: Django's test runner replaces these, so tests set them again.
MAIL_SETTINGS = {"MAILERS": {"default": _THROUGH_JOBS, "real": {"BACKEND": _REAL}}}
globals().update(MAIL_SETTINGS)
