"""The audit can only be as true as what the clients write down."""

import pytest
from django.db import Error, connection

from backwave_django.models import Job
from tests.release.torture import journal
from tests.release.torture.actors import enqueuers
from tests.release.torture.actors.loops import Random


@pytest.mark.database("postgresql")
@pytest.mark.django_db(transaction=True)
def test_client_that_is_cut_off_in_a_savepoint_reports_no_commit(monkeypatch, tmp_path):
    def cut() -> None:
        with pytest.raises(Error), connection.cursor() as cursor:
            cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")
        raise enqueuers.RolledBack

    monkeypatch.setenv(journal.JOURNAL_VARIABLE, str(tmp_path / "journal"))
    monkeypatch.setattr(enqueuers, "_roll_back", cut)
    client = enqueuers.Enqueuer("client", Random(1), backlog=10)
    client._pending_labels = []
    client.enqueue_and_roll_back_savepoint()
    ends = [entry.kind for entry in journal.Journal.current().read()][4:]
    assert (Job.objects.count(), ends) == (0, ["enqueue.rolled_back"] * 4)
