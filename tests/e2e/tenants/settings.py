import os

import environ

SECRET_KEY = "for tests"  # noqa: S105
DATABASES = {"default": environ.Env().db_url()}
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS = ["django_tenants", "backwave_django", "tests.e2e.tenants"]
TENANT_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
INSTALLED_APPS = [*SHARED_APPS, *TENANT_APPS]
TENANT_MODEL = "tenants.Tenant"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
BACKWAVE = {"GROUPS": {"default": {"POOL_SIZE": 3}}}
if not os.environ.get("WITHOUT_CARRY"):
    BACKWAVE["CARRY"] = {
        "tenant": ("tests.e2e.tenants.jobs.current_schema", "django_tenants.utils.schema_context")
    }
