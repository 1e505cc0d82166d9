"""The sample project's Celery configuration."""

import json
import os

from celery.schedules import crontab

broker_url = result_backend = "backwave://"
broker_transport_options = {
    "priorities": "low_first",
    "pool": os.environ.get("MILL_POOL", "threads"),
}
if "MILL_POOL" in os.environ:
    worker_concurrency, worker_max_tasks_per_child = 2, 3
imports = ["tests.support.celery.mill.work"]
task_routes = {"mill.letter": {"queue": "mail"}}
timezone = "Europe/Zurich"
beat_schedule = {
    "friday the 13th": {
        "task": "mill.note",
        "schedule": crontab(minute=30, hour=6, day_of_month=13, day_of_week="fri"),
        "args": ["unlucky"],
        "options": {"headers": {"shift": "early"}},
    }
}
globals().update(json.loads(os.environ.get("MILL_CONFIG", "{}")))
