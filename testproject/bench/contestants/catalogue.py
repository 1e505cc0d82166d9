"""The contestants by name, and the settings each of them adds. Imports none of them."""

import os
from importlib import import_module
from typing import Any

MODULES = {
    "backwave": "backwave",
    "processes-on-backwave": "backwave",
    "limit": "limit",
    "procrastinate": "procrastinate",
    "pgqueuer": "pgqueuer",
    "oban": "oban",
    "awa": "awa",
    "huey": "huey",
    "django-tasks-db": "django_tasks_db",
    "django-ox": "django_ox",
    "dramatiq": "dramatiq",
    "celery": "celery",
    "celery-tuned": "celery_tuned",
    "celery-batches": "celery_batches",
    "celery-on-backwave": "celery_on_backwave",
    "celery-prefork-on-backwave": "celery_on_backwave",
}
#: The other setups of the peers that have an event loop; see ``async_peers``.
VARIANTS = {
    f"{peer}-{suffix}": peer
    for peer in ("procrastinate", "pgqueuer", "oban", "awa")
    for suffix in ("pool", "async-orm")
}
PEERS = [*MODULES, *VARIANTS]
ON_REDIS = ("celery", "celery-tuned", "celery-batches", "dramatiq")


def settings_of(name: str) -> dict[str, Any]:
    """Return what the contestant adds to the settings."""
    redis_url = os.environ.get("BENCH_REDIS_URL")
    extra: dict[str, dict[str, Any]] = {
        "backwave": {"INSTALLED_APPS": ["backwave_django", "testproject.bench.ours"]},
        "celery": {
            "CELERY_BROKER_URL": f"{redis_url}/0",
            "CELERY_RESULT_BACKEND": f"{redis_url}/1",
            "CELERY_TASK_ROUTES": {"bench.*": {"queue": "bench"}},
        },
        "celery-on-backwave": {
            "INSTALLED_APPS": ["backwave_django", "testproject.bench.ours"],
            "CELERY_BROKER_URL": "backwave://",
            "CELERY_BROKER_TRANSPORT_OPTIONS": {"pool": "threads"},
            "CELERY_RESULT_BACKEND": "backwave://",
            "CELERY_TASK_ROUTES": {"bench.*": {"queue": "bench"}},
        },
        "procrastinate": {
            "INSTALLED_APPS": ["procrastinate.contrib.django"],
            "PROCRASTINATE_IMPORT_PATHS": ["testproject.bench.contestants.procrastinate"],
        },
        "django-tasks-db": {
            "INSTALLED_APPS": ["django_tasks_db"],
            "TASKS": {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}},
        },
        "django-ox": {
            "INSTALLED_APPS": ["django_ox"],
            "TASKS": {"default": {"BACKEND": "django_ox.backend.OxBackend"}},
        },
        "huey": {
            "INSTALLED_APPS": ["huey.contrib.djhuey"],
            "HUEY": {
                "name": "bench",
                "huey_class": "huey.PostgresHuey",
                "connection": {"dsn": os.environ.get("DATABASE_URL")},
            },
        },
        "dramatiq": {
            "INSTALLED_APPS": ["django_dramatiq"],
            "DRAMATIQ_BROKER": {
                "BROKER": "dramatiq.brokers.redis.RedisBroker",
                "OPTIONS": {"url": redis_url},
                "MIDDLEWARE": [
                    "dramatiq.middleware.AgeLimit",
                    "dramatiq.middleware.TimeLimit",
                    "dramatiq.middleware.Callbacks",
                    "dramatiq.middleware.Retries",
                    "dramatiq.middleware.AsyncIO",
                    "django_dramatiq.middleware.DbConnectionsMiddleware",
                ],
            },
            "DRAMATIQ_TASKS_DATABASE": "default",
            "DRAMATIQ_AUTODISCOVER_MODULES": ["contestants.dramatiq"],
        },
    }
    extra["celery-prefork-on-backwave"] = extra["celery-on-backwave"] | {
        "CELERY_BROKER_TRANSPORT_OPTIONS": {"pool": "prefork"}
    }
    extra["processes-on-backwave"] = extra["backwave"]
    extra["celery-tuned"] = extra["celery"] | {
        "CELERY_TASK_IGNORE_RESULT": True,
        "CELERY_TASK_TIME_LIMIT": 60,
        "CELERY_WORKER_CONCURRENCY": int(os.environ.get("BENCH_CELERY_PROCESSES", "4")),
    }
    extra["celery-batches"] = extra["celery-tuned"] | {"CELERY_WORKER_PREFETCH_MULTIPLIER": 0}
    if name.startswith("celery") and (count := os.environ.get("BENCH_MAX_TASKS")):
        extra[name]["CELERY_WORKER_MAX_TASKS_PER_CHILD"] = int(count)
    if name in ON_REDIS and "celery" in name and int(os.environ.get("BENCH_CONN_MAX_AGE", "0")):
        # Celery ignores CONN_MAX_AGE, and closes Django's connections around each task.
        extra[name]["CELERY_DB_REUSE_MAX"] = 1000
    return extra.get("backwave" if name == "limit" else VARIANTS.get(name, name), {})


def load(name: str) -> Any:
    """Return a new contestant. ``ImportError`` when the peer is not installed."""
    module = import_module(f"testproject.bench.contestants.{MODULES[VARIANTS.get(name, name)]}")
    return module.Contestant()
