"""A project whose Celery app has the configuration of Celery's integration tests."""

from celery import Celery
from celery.app.backends import BACKEND_ALIASES

from testproject.settings import DATABASES, SECRET_KEY, USE_TZ  # noqa: F401 - settings

INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django"]
# Some tests fill the worker with four tasks, so that a fifth has to wait.
BACKWAVE = {"GROUPS": {"default": {"POOL_SIZE": 2, "POLL_INTERVAL": 0.1}}, "UNROUTABLE_GRACE": 1}
CELERY_BROKER_URL = "backwave://"
CELERY_BROKER_TRANSPORT_OPTIONS = {"pool": "threads"}
CELERY_RESULT_BACKEND = "backwave://"
CELERY_RESULT_EXTENDED = True
CELERY_IMPORTS = ["t.integration.tasks"]

# A third of the tests skip themselves unless the backend's URL begins with "redis".
BACKEND_ALIASES["redis"] = "backwave_django.celery_broker.backend:Backend"

app = Celery("celery.tests")
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.on_after_finalize.connect
def register_class(sender, **_):
    from t.integration.tasks import ClassBasedAutoRetryTask  # noqa: PLC0415 - It needs the app.

    sender.register_task(ClassBasedAutoRetryTask)
