"""What an enqueue costs inside the caller's transaction."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from tests.support.pumps.any_values import any_job

pytestmark = pytest.mark.django_db


@backwave.job("tests.store.debounced", unique="key", debounce=60, max_wait=600)
def debounced():
    pass


def keyed(if_duplicate="allow_after_failure", **options):
    return lambda: any_job.options(unique="key", if_duplicate=if_duplicate, **options).enqueue(0)


def chain():
    backwave.chain(any_job.s(0), any_job.s(0), any_job.s(0)).enqueue()


@pytest.mark.parametrize(
    ("enqueue", "counts_on_postgresql"),
    [
        pytest.param(keyed(), [1, 1], id="unique"),
        pytest.param(debounced.enqueue, [2, 2], id="debounce"),
        pytest.param(keyed(if_duplicate="wait"), [5, 7], id="line"),
        pytest.param(keyed(if_duplicate="supersede"), [6, 16], id="supersede"),
        pytest.param(chain, [7, 7], id="chain"),
    ],
)
def test_a_first_and_a_second_enqueue_each_open_one_savepoint(enqueue, counts_on_postgresql):
    for count in counts_on_postgresql:
        with CaptureQueriesContext(connection) as queries:
            enqueue()
        statements = [query["sql"].removeprefix("/* writes */ ") for query in queries]
        assert sum(sql.startswith("SAVEPOINT") for sql in statements) == 1
        assert sum(sql.endswith(" AS clock") for sql in statements) <= 1
        if connection.vendor == "postgresql":
            assert len(statements) == count, statements
