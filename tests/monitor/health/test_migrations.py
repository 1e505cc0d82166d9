"""Which migrations a database lacks."""

import pytest
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder

from backwave_django.monitor.migrations import find_unapplied


@pytest.mark.django_db
def test_tables_that_a_test_has_made_from_the_models_count_as_migrated(monkeypatch):
    MigrationRecorder(connection).migration_qs.filter(app="backwave").delete()
    assert find_unapplied(connection)
    monkeypatch.setitem(connection.settings_dict["TEST"], "MIGRATE", value=False)
    assert find_unapplied(connection) == []
