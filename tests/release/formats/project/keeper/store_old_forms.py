"""Stores jobs of the Celery bridge and of the old forms of ``Limit``. Only 1.8.1 can run this."""

from importlib import import_module

from django.core.management import call_command

import backwave_django as backwave
from backwave_django.testing import Harness
from keeper.old_forms import Address, call_api, describe, fail_once, ship
from keeper.store import DAY, VALUE, write_data


def store_tasks(harness):
    shared_task = import_module("backwave_django.celery").shared_task
    plain = shared_task(name="old.describe")(describe)
    retrying = shared_task(name="old.fail_once", bind=True, max_retries=1)(fail_once)
    results = {"succeeded": plain.delay(1), "retrying": retrying.delay()}
    harness.run_until_idle()
    results["waiting"] = plain.apply_async([VALUE], {"note": "Zoë"}, countdown=DAY)
    results["typed"] = shared_task(name="old.ship")(ship).apply_async(
        [Address("Bern")], countdown=DAY
    )
    return {name: result.handle for name, result in results.items()}


def store_limited_jobs():
    limits = {
        "function": backwave.Limit(lambda tenant: f"tenant:{tenant}", 2),
        "pattern": backwave.Limit("host:*", 2),
        "queue": backwave.Limit("queue:video", 2),
    }
    handles = {}
    for name, limit in limits.items():
        job_type = backwave.job(f"old.{name}", limit=limit)(call_api)
        handles |= {f"{name} {number}": job_type.enqueue(7) for number in range(3)}
    backwave.operations.set_limit("tenant:7", number=1, actor="maria")
    return handles


def main():
    call_command("migrate", verbosity=0)
    call_command("backwave_manifest", file="manifest.json")
    with Harness(raises=False, schedules=False) as harness:
        write_data(store_tasks(harness) | store_limited_jobs())
