"""A new database gets the same tables from the squashed migration as an old one from the rest.

That also holds if the upgrade is interrupted, wherever that happens.
"""

import pytest
from django.db import connection

from testproject.devmysql import GivenMySQL
from tests.release.formats.record import run_keeper_module


@pytest.fixture
def create_database(request, database_url):
    if connection.vendor == "sqlite":
        yield lambda _name: None
    elif connection.vendor == "postgresql":
        yield request.getfixturevalue("postgres_server").create_database
    else:
        with GivenMySQL(database_url) as server:
            yield server.create_database


@pytest.mark.parametrize(
    "route",
    [
        "upgraded",
        pytest.param("rolled back", marks=pytest.mark.long),
        pytest.param("interrupted", marks=pytest.mark.long),
    ],
)
def test_schemas_are_the_same_and_a_migration_may_depend_on_an_old_name(
    create_database, tmp_path, route
):
    def schema_after(route):
        name = route.replace(" ", "_")
        (folder := tmp_path / name).mkdir()
        url = create_database(f"squash_{name}_{tmp_path.name[-1]}")
        run_keeper_module("squash", folder=folder, url=url, ROUTE=route)
        return (folder / "schema.txt").read_text().splitlines()

    fresh = schema_after("fresh")
    assert any("backwave_job_claim_due" in line for line in fresh)
    assert schema_after(route) == fresh
