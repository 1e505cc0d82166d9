"""Projects whose transactions see more, or commit in another way, than Django's do by default."""

from collections import Counter

import pytest
from django.db import connection

from backwave_django.core.lifecycle.job import EnqueueResult
from backwave_django.models import Job
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement
from tests.store.conftest import OpenStore
from tests.support.builders import new_job
from tests.support.store.races import in_threads

pytestmark = pytest.mark.database("postgresql")

LEVEL = Statement("SELECT current_setting('transaction_isolation')")


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("level", [3, 4, 0], ids=["repeatable read", "serializable", "server"])
def test_enqueues_under_the_same_keys_find_each_other(
    level: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection.close()
    if level:
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "isolation_level", level)
    else:
        monkeypatch.setenv("PGOPTIONS", r"-c default_transaction_isolation=repeatable\ read")
    answers: list[EnqueueResult] = []

    def work(number: int) -> None:
        try:
            for key in range(30):
                job = new_job(1 + 100 * key + number, unique_key=f"key:{key}")
                answers.extend(default_store().enqueue([job]))
        finally:
            connection.close()

    in_threads(6, work)
    connection.close()
    assert Counter(answer.created for answer in answers) == {True: 30, False: 150}
    assert Job.objects.count() == 30


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("pooled", [False, True])
def test_pumps_count_leases_as_they_are_whatever_the_database_is_set_to(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, *, pooled: bool
) -> None:
    monkeypatch.setenv("PGOPTIONS", r"-c default_transaction_isolation=repeatable\ read")
    store = open_store()
    monkeypatch.setattr(store.executor, "_expects_pooler", pooled)
    assert store.executor.fetch(LEVEL, {}) == [("read committed",)]
    with store.executor.transaction():
        assert store.executor.fetch(LEVEL, {}) == [("read committed",)]
