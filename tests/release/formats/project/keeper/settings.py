import os

import environ

SECRET_KEY = "not secret"  # noqa: S105
ALLOWED_HOSTS = ["testserver"]
ROOT_URLCONF = "keeper.urls"
STATIC_URL = "static/"
TIME_ZONE = "UTC"
DATABASES = {"default": environ.Env.db_url_config(os.environ["DATABASE_URL"])}
_CONTRIB = ("admin", "auth", "contenttypes", "sessions", "messages")
INSTALLED_APPS = [*(f"django.contrib.{app}" for app in _CONTRIB), "backwave_django", "keeper"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
_PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": _PROCESSORS},
    }
]
# Two jobs return only the rows of their last attempt, to show where it resumed.
# A schedule follows Django's users, whose dates have no index.
SILENCED_SYSTEM_CHECKS = ["backwave.E120", "backwave.W084"]
BACKWAVE = {"UNROUTABLE_GRACE": 0, "GROUPS": {"default": {"QUEUES": ["default", "mail"]}}}
#: Whether the project is that of 341cac7 or a later release.
HAS_FEATURES = os.environ.get("RELEASE") not in {None, "956c0f3", "ffc2410"}
#: Whether the project is that of ab0cb6a or a later release.
HAS_STEPS = HAS_FEATURES and os.environ["RELEASE"] != "341cac7"
#: Whether the project is that of 1.3 or a later release.
HAS_TYPED_VALUES = HAS_STEPS and os.environ["RELEASE"] not in {"ab0cb6a", "1.0.0", "1.1.0", "1.2.0"}
#: Whether the project is that of 1.4 or a later release.
HAS_MAX_AGE = HAS_TYPED_VALUES and os.environ["RELEASE"] != "1.3.0"
#: Whether the project is that of 1.5 or a later release.
HAS_FAILING_GATHERS = HAS_MAX_AGE and os.environ["RELEASE"] != "1.4.0"
#: Whether the project is that of 2.1 or a later release.
HAS_OWNERS = HAS_FAILING_GATHERS and not os.environ["RELEASE"].startswith(("1.", "2.0."))
#: Whether the project is that of 2.2 or a later release.
HAS_BATCHES = HAS_OWNERS and not os.environ["RELEASE"].startswith("2.1.")
#: Whether the project is that of 2.3 or a later release.
HAS_ROW_SCHEDULES = HAS_BATCHES and not os.environ["RELEASE"].startswith("2.2.")
if os.environ.get("CELERY"):
    CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "backwave://"
    CELERY_BROKER_TRANSPORT_OPTIONS = {"pool": "threads"}
if HAS_FEATURES:
    CELERY_BROKER_URL = "backwave://"  # The changelog asks for this from 2.1 on.
    EMAIL_BACKEND = "backwave_django.mail.EmailBackend"
    _LANGUAGE = ("django.utils.translation.get_language", "django.utils.translation.override")
    BACKWAVE |= {
        "MAIL": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend", "QUEUE": "mail"},
        "SECRET_KEYS": ["a2VlcGVyLWtlZXBlci1rZWVwZXIta2VlcGVyLWtlZXA="],
        "CARRY": {"language": _LANGUAGE},
    }
