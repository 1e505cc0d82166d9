import os
from typing import Any

import environ

from tests.release.docs.pages import Guide
from tests.support.pool_types import apply_pool_type

_RECIPE: dict[str, Any] = {"BACKWAVE": {}}
exec(Guide("integrate/carry-context.md").block("current_schema"), _RECIPE)  # noqa: S102 - our own documentation

SECRET_KEY = "for tests"  # noqa: S105
DATABASES = {"default": environ.Env().db_url()}
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
if os.environ.get("HAS_REPLICA"):
    DATABASES["replica"] = dict(DATABASES["default"])
    EXTRA_SET_TENANT_METHOD_PATH = "tests.release.processes.tenants.replica.switch_replica_too"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
TENANT_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
SHARED_APPS = INSTALLED_APPS = [
    "django_tenants",
    "backwave_django.apps.BackwaveConfig",
    "tests.release.processes.tenants",
    *TENANT_APPS,
    *(f"django.contrib.{app}" for app in ("admin", "sessions", "messages")),
]
MIDDLEWARE = [
    "django_tenants.middleware.main.TenantMainMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": PROCESSORS},
    }
]
ALLOWED_HOSTS = [".test"]
ROOT_URLCONF = "tests.release.processes.tenants.urls"
STATIC_URL = "/static/"
TENANT_DOMAIN_MODEL = "tenants.Domain"
TENANT_LIMIT_SET_CALLS = True
TENANT_MODEL = "tenants.Tenant"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
BACKWAVE = {"GROUPS": {"default": {"POOL_SIZE": 1 if os.environ.get("HAS_ONE_SLOT") else 3}}}
if os.environ.get("HAS_ONE_ASYNC_THREAD"):
    BACKWAVE["GROUPS"]["default"]["ASYNC_THREADS"] = 1
apply_pool_type(BACKWAVE)
if os.environ.get("IS_TENANT_APP"):
    TENANT_APPS = [*TENANT_APPS, "backwave_django.apps.BackwaveConfig"]
BACKWAVE["CARRY"] = {
    "none": {},
    "by key": {
        "customer": ("tests.release.processes.tenants.jobs.current_key", "contextlib.nullcontext")
    },
    "by another name": {
        "shop": ("tests.release.processes.tenants.jobs.current_schema", "contextlib.nullcontext")
    },
    "no tenant": {
        "api_schema": ("django.utils.translation.get_language", "contextlib.nullcontext"),
    },
    "by hand": {
        "tenant": (
            "tests.release.processes.tenants.jobs.current_schema",
            "django_tenants.utils.schema_context",
        )
    },
    "ours": _RECIPE["BACKWAVE"]["CARRY"],
}[os.environ.get("RECIPE", "ours")]
if BACKWAVE["CARRY"]:
    BACKWAVE["CARRY"]["language"] = (
        "django.utils.translation.get_language",
        "django.utils.translation.override",
    )
    BACKWAVE["CARRY"]["request_id"] = (
        "tests.release.processes.tenants.request_ids.current",
        "tests.release.processes.tenants.request_ids.applied",
    )
TASKS = {"default": {"BACKEND": "backwave_django.tasks.BackwaveBackend"}}
_EMAIL_BACKENDS = (
    "backwave_django.mail.EmailBackend",
    "tests.release.processes.tenants.kinds.WritingEmailBackend",
)
MAILERS = {
    "default": {"BACKEND": _EMAIL_BACKENDS[0], "OPTIONS": {"using": "real"}},
    "real": {"BACKEND": _EMAIL_BACKENDS[1]},
}
