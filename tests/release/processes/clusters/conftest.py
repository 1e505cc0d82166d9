"""A shop on a database cluster, which the test, its commands and its pumps all use."""

import json
import os
from collections import Counter
from contextlib import suppress
from itertools import accumulate, count

import pytest
from django.contrib.auth.models import Group
from django.db import Error, connection, transaction

from backwave_django.core.errors import StoreError
from backwave_django.models import Job
from tests.release.processes.app.ledger import LEDGER_VARIABLE
from tests.release.processes.clusters import jobs
from tests.release.processes.faults.runner import FaultRunner
from tests.support.waiting import until

OUTAGES = (Error, StoreError)


class ClusterShop(FaultRunner):
    """Places orders, runs their jobs, and audits both."""

    def __init__(self, *, ledger, **options):
        super().__init__(**options)
        self.ledger = ledger
        self.confirmed = set()
        self._numbers = count()

    def open(self, **database):
        """Work on this database from now on, and create its tables."""
        connection.close()
        connection.settings_dict.update(database)
        self._environ = {**self._environ, "GROUND_DATABASE": json.dumps(database)}
        self.database = database
        self.run("migrate", "auth")
        self.run("migrate", "backwave")

    def run(self, *command, exits=0):
        process = self.manage(*command)
        assert process.wait(seconds=180) == exits, process.log
        process.was_signalled = True
        return process.log

    def serve(self, *, slots=8, **database):
        timing = {"LEASE_DURATION": 12, "HEARTBEAT_INTERVAL": 1}
        return self.start_pump(database=self.database | database, POOL_SIZE=slots, **timing)

    def order(self):
        """Commit an order with its jobs, as a view does. In an outage, the customer gives up."""
        number = next(self._numbers)
        try:
            with transaction.atomic():
                Group.objects.create(name=f"order {number}")
                jobs.charge.enqueue()
                jobs.book.enqueue(number)
                jobs.ship.enqueue()
        except OUTAGES:
            connection.close()
        else:
            self.confirmed.add(number)

    def order_until(self, condition):
        until(lambda: self.order() or condition(), seconds=180)

    def wait_for_all_jobs(self):
        def is_done():
            with suppress(*OUTAGES):
                return not Job.objects.filter(state__in=["scheduled", "leased"]).exists()
            connection.close()
            return False

        until(is_done, seconds=240, what="all jobs have ended")

    def audit(self):
        """Assert what must hold after any failover, and print the figures."""
        self.wait_for_all_jobs()
        names = [name.split() for name in Group.objects.values_list("name", flat=True)]
        orders = sorted(int(name[1]) for name in names if name[0] == "order")
        bookings = sorted(int(name[1]) for name in names if name[0] == "booking")
        states = Counter(Job.objects.values_list("wire_name", "state"))
        charges = Counter(entry.job_id for entry in self.ledger.of("charged"))
        steps = {"entered": 1, "left": -1}
        max_concurrent = max(
            accumulate(steps.get(entry.event, 0) for entry in self.ledger.entries())
        )
        print(f"audit: {len(orders)} orders, {len(bookings)} bookings, {charges.total()} charges,")  # noqa: T201
        print(f"audit: at most {max_concurrent} under a limit of 1, {dict(states)}")  # noqa: T201
        assert self.confirmed <= set(orders)
        assert bookings == orders
        assert states.total() == 3 * len(orders)
        assert states["cluster.ship", "succeeded"] == len(orders)
        assert max(charges.values()) == 1
        charged = Job.objects.filter(wire_name="cluster.charge", state="succeeded")
        assert set(charged.values_list("pk", flat=True)) <= set(charges)
        # A charge whose lease was lost is given up. No pump holds more leases than slots.
        assert len(orders) - len(charged) <= 8 * len(self.running_processes())
        assert max_concurrent == 1
        assert not any(process.failed for process in self._processes)
        assert "halted" not in self.logs()


@pytest.fixture
def shop(child_environ, ledger, tmp_path):
    environ = child_environ | {
        "DJANGO_SETTINGS_MODULE": "tests.release.processes.faults.settings",
        "FIELD_APPS": "tests.release.processes.clusters",
        LEDGER_VARIABLE: os.fspath(ledger.path),
    }
    before = dict(connection.settings_dict)
    shop = ClusterShop(environ=environ, directory=tmp_path, ledger=ledger)
    yield shop
    shop.close()
    connection.close()
    connection.settings_dict.update(before)
    print(shop.logs()[-10_000:])  # noqa: T201 - shown on failure
