"""An upgrade can resume on a database that cannot roll schema changes back."""

import pytest
from django.core.management import call_command
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder

from backwave_django.monitor.migrations import find_unapplied

pytestmark = [
    pytest.mark.slow,
    pytest.mark.database("mysql"),
    pytest.mark.django_db(transaction=True),
]


def test_migrations_that_were_applied_but_not_recorded_run_again():
    MigrationRecorder(connection).migration_qs.filter(app="backwave", name__gte="0043").delete()
    assert find_unapplied(connection)[0] == "0043_schedule_dates"
    call_command("migrate", "backwave", verbosity=0)
    assert find_unapplied(connection) == []
