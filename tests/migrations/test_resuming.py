"""An upgrade can resume although some of its schema changes are committed."""

import pytest
from django.core.management import call_command
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder

from backwave_django.models import Job
from backwave_django.monitor.migrations import find_unapplied

pytestmark = [
    pytest.mark.slow,
    pytest.mark.django_db(transaction=True),
]


@pytest.mark.database("mysql")
def test_migrations_that_were_applied_but_not_recorded_run_again():
    MigrationRecorder(connection).migration_qs.filter(app="backwave", name__gte="0043").delete()
    assert find_unapplied(connection)[0] == "0043_schedule_dates"
    call_command("migrate", "backwave", verbosity=0)
    assert find_unapplied(connection) == []


def test_migration_of_several_tables_resumes_between_them():
    def interrupt(execute, sql, *arguments):
        if sql.startswith("ALTER TABLE") and "backwave_lease" in sql:
            raise KeyboardInterrupt
        return execute(sql, *arguments)

    call_command("migrate", "backwave", "0068", verbosity=0)
    with connection.execute_wrapper(interrupt), pytest.raises(KeyboardInterrupt):
        call_command("migrate", "backwave", verbosity=0)
    assert find_unapplied(connection)[0] == "0069_batches"
    call_command("migrate", verbosity=0)
    assert not Job.objects.filter(batch_key="a", lease__leader=None).exists()
