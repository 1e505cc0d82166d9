"""Enqueues under each policy, and saves the results: ``python -m racer FOLDER NUMBER ROUNDS``.

The four racers wait for each other before each round, so that they meet at its new keys.
"""

import json
import sys
import threading
from contextlib import nullcontext
from pathlib import Path

import django
from django.conf import settings
from django.db import connection, transaction

import backwave_django as backwave

django.setup()

from racer.jobs import debounced, echo  # noqa: E402 - it needs the setup

RACERS = 4
POLICIES = ("allow_after_failure", "reject", "allow", "reject_after_failure", "wait", "supersede")
folder, racer, rounds = Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
tenant = ("acme", "globex")[racer // 2] if settings.HAS_TENANTS else None
if tenant:
    connection.set_schema(tenant)

calls = []
for number in range(rounds):
    (folder / f"round-{number}-{racer}").touch()
    while not all((folder / f"round-{number}-{other}").exists() for other in range(RACERS)):
        threading.Event().wait(0.002)
    jobs = {
        **{name: echo.options(unique=f"{name} {number}", if_duplicate=name) for name in POLICIES},
        "debounce": debounced.options(unique=f"debounce {number}"),
    }
    for block in (transaction.atomic, nullcontext)[:: 1 if number % 2 else -1]:
        for policy, job in jobs.items():
            value = [tenant, racer, len(calls)]
            try:
                with block():
                    handle = job.enqueue(value)
            except backwave.InvalidOption as error:
                if "another tenant" not in str(error):
                    raise
            else:
                calls.append([f"{policy} {number}", str(handle.id), handle.created, value])
(folder / f"calls-{racer}").write_text(json.dumps(calls), encoding="utf-8")
