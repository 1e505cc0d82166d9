"""The project's settings for one contestant: ``BENCH_CONTESTANT`` names it.

A contestant adds its apps and settings, so that none pays for another.
"""

import os
import threading
from typing import Any

from testproject.bench.contestants.catalogue import settings_of
from testproject.settings import *  # noqa: F403 - a settings module
from testproject.settings import DATABASES, INSTALLED_APPS

DEBUG = False
ROOT_URLCONF = "testproject.bench.urls"
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"], "level": "WARNING"},
    # As the others. ``runpumps`` would log each job otherwise.
    "loggers": {"backwave": {"level": os.environ.get("BACKWAVE_LOG", "WARNING")}},
}
DATABASES["default"]["CONN_MAX_AGE"] = int(os.environ.get("BENCH_CONN_MAX_AGE", "0"))
if "sqlite" in DATABASES["default"]["ENGINE"]:
    # Unlike the shop, the benchmark makes durable commits, as the manual recommends.
    DATABASES["default"]["OPTIONS"]["init_command"] = "PRAGMA journal_mode=WAL;"
if os.environ.get("BENCH_DJANGO_POOL"):
    DATABASES["default"]["CONN_MAX_AGE"] = 0
    DATABASES["default"].setdefault("OPTIONS", {})["pool"] = {"min_size": 4, "max_size": 120}
if os.environ.get("BENCH_CERTIFICATE") and "mysql" in DATABASES["default"]["ENGINE"]:
    DATABASES["default"].setdefault("OPTIONS", {})["ssl"] = {"ca": os.environ["BENCH_CERTIFICATE"]}
if os.environ.get("BENCH_POOLER") == "transaction":
    DATABASES["default"]["DISABLE_SERVER_SIDE_CURSORS"] = True
if os.environ.get("BENCH_PROMETHEUS"):
    _backend = DATABASES["default"]["ENGINE"].rpartition(".")[2]
    DATABASES["default"]["ENGINE"] = f"django_prometheus.db.backends.{_backend}"
INSTALLED_APPS.remove("testproject.shop")
INSTALLED_APPS.remove("backwave_django")
TASKS = {}
if os.environ.get("BENCH_TRACES"):
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider

    trace.set_tracer_provider(TracerProvider())
if os.environ.get("BENCH_SENTRY"):
    import sentry_sdk

    class Discarding(sentry_sdk.Transport):
        def capture_envelope(self, envelope: Any) -> None:
            envelope.serialize()

    sentry_sdk.init(
        "http://key@127.0.0.1/1",
        transport=Discarding,
        traces_sample_rate=float(os.environ["BENCH_SENTRY"]) or None,
    )
# With BENCH_QUEUES, a worker need not serve the queue that the job types declare.
SILENCED_SYSTEM_CHECKS = ["backwave.W001"]
BACKWAVE = {
    "HINTS": not os.environ.get("BENCH_NO_HINTS"),
    "GROUPS": {
        "bench": {
            "QUEUES": os.environ.get("BENCH_QUEUES", "bench").split(","),
            "POOL_SIZE": int(os.environ.get("BENCH_SLOTS", "20")),
            "PUMPS": int(os.environ.get("BENCH_PUMPS", "1")),
            "CONNECTIONS": os.environ.get("BENCH_CONNECTIONS", "fresh"),
            **(
                {"MAX_POLL_INTERVAL": float(os.environ["BENCH_MAX_POLL"])}
                if os.environ.get("BENCH_MAX_POLL")
                else {}
            ),
        }
    },
}
if os.environ.get("BENCH_CONTESTANT") == "processes-on-backwave":
    BACKWAVE["GROUPS"]["bench"] |= {"POOL_TYPE": "processes", "TIMEOUT": 60}
    if os.environ.get("BENCH_POOL_PROCESSES"):
        BACKWAVE["GROUPS"]["bench"]["POOL_SIZE"] = int(os.environ["BENCH_POOL_PROCESSES"])
if os.environ.get("BENCH_THREAD_AT_IMPORT"):
    threading.Thread(target=threading.Event().wait, name="agent", daemon=True).start()
if os.environ.get("BENCH_POOLER") == "session":
    BACKWAVE["DIRECT_DATABASE"] = "default"  # as the manual says
if os.environ.get("BENCH_SECRET_KEY"):
    BACKWAVE["SECRET_KEYS"] = [os.environ["BENCH_SECRET_KEY"]]
    INSTALLED_APPS.append("testproject.bench.releases")
if os.environ.get("BENCH_RETENTION"):
    BACKWAVE["RETENTION"] = {"SUCCEEDED": int(os.environ["BENCH_RETENTION"])}
if os.environ.get("BENCH_GROUP_RETENTION"):
    _periods = {"SUCCEEDED": int(os.environ["BENCH_GROUP_RETENTION"])}
    BACKWAVE["GROUPS"]["bench"]["RETENTION"] = _periods
if os.environ.get("BENCH_TYPE_RETENTION"):
    _periods = {"SUCCEEDED": int(os.environ["BENCH_TYPE_RETENTION"])}
    BACKWAVE["JOB_OPTIONS"] = {"bench.*": {"retention": _periods}}
for _name, _value in settings_of(os.environ.get("BENCH_CONTESTANT", "backwave")).items():
    if _name == "INSTALLED_APPS":
        INSTALLED_APPS += [app for app in _value if app not in INSTALLED_APPS]
    else:
        globals()[_name] = _value
