import os

import environ

SECRET_KEY = "not secret"  # noqa: S105
DATABASES = {"default": environ.Env().db_url()}
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django", "racer"]
BACKWAVE: dict[str, object] = {"GROUPS": {"default": {"POOL_SIZE": 3, "POLL_INTERVAL": 0.1}}}
HAS_TENANTS = os.environ["RACE_SETUP"] == "tenants"
if HAS_TENANTS:
    DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
    DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
    TENANT_APPS = ["django.contrib.contenttypes"]
    SHARED_APPS = INSTALLED_APPS = ["django_tenants", *INSTALLED_APPS]
    TENANT_MODEL = "racer.Tenant"
    BACKWAVE["CARRY"] = {
        "tenant": ("backwave_django.tenants.current_schema", "backwave_django.tenants.in_schema")
    }
