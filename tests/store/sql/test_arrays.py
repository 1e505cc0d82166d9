"""Lists of strings, which reach PostgreSQL as array literals."""

import pytest
from django.db import connection

from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement
from tests.support.builders import new_job

pytestmark = [pytest.mark.database("postgresql"), pytest.mark.django_db]


@pytest.mark.parametrize(
    "text", ["", " a ", "NULL", "null", "a,b", "{a}", "[a]", "'", '"', "\\", "\n", "%s", "ß😀"]
)
def test_strings_arrive_unchanged(text):
    texts = [text, None, "other"]
    statement = Statement("SELECT unnest(%(texts)s::text[])")
    rows = default_store().executor.fetch(statement, {"texts": texts})
    assert [value for (value,) in rows] == texts


def test_driver_need_not_convert_each_key_of_a_batch():
    items = []

    def collect(execute, text, values, many, context):
        for value in (values or {}).values():
            if isinstance(value, list):
                items.extend(value)
        return execute(text, values, many, context)

    jobs = [
        new_job(number, unique_key=f"key {number}", if_duplicate=IfDuplicate.REJECT)
        for number in range(1, 101)
    ]
    with connection.execute_wrapper(collect):
        results = default_store().enqueue(jobs)
    assert all(result.created for result in results)
    assert len(items) == 0
