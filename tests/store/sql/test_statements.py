"""Statements are written once, with the names that the models give."""

import pytest
from django.apps import apps
from django.db.models import Model

from backwave_django.models import Job
from backwave_django.store.backends import DATABASES
from backwave_django.store.sql.statements import Statement, quoted_table_name

POSTGRESQL, SQLITE = DATABASES["postgresql"], DATABASES["sqlite"]


def test_tables_are_named_by_their_models() -> None:
    statement = Statement("SELECT 1 FROM {job}")
    assert statement.render(POSTGRESQL).named == 'SELECT 1 FROM "backwave_job"'
    assert quoted_table_name("job") == f'"{Job._meta.db_table}"'


def test_each_driver_reads_its_own_placeholders() -> None:
    statement = Statement("SELECT %(b)s, %(a)s, %(b)s, id {any:ids}")
    on_postgresql, on_sqlite = statement.render(POSTGRESQL), statement.render(SQLITE)
    assert on_postgresql.named == "SELECT %(b)s, %(a)s, %(b)s, id = ANY(%(ids)s)"
    assert on_postgresql.numbered == b"SELECT $1, $2, $1, id = ANY($3)"
    assert on_postgresql.names == ("b", "a", "ids")
    in_ids = "id IN (SELECT value FROM json_each(%s))"
    assert on_sqlite.named == f"SELECT %(b)s, %(a)s, %(b)s, {in_ids % '%(ids)s'}"
    assert on_sqlite.colons == f"SELECT :b, :a, :b, {in_ids % ':ids'}"


def test_comments_stay_here() -> None:
    statement = Statement("SELECT 1  -- why\n  -- 100%, and {no word}\nFROM {job}")
    assert statement.render(SQLITE).named == 'SELECT 1\nFROM "backwave_job"'


def test_database_without_lateral_reads_the_other_text() -> None:
    statement = Statement("CROSS JOIN LATERAL", without_lateral="CROSS JOIN")
    assert statement.render(POSTGRESQL).named == "CROSS JOIN LATERAL"
    assert statement.render(SQLITE).named == "CROSS JOIN"


@pytest.mark.parametrize("model", list(apps.get_app_config("backwave").get_models()))
def test_columns_are_called_as_their_fields(model: type[Model]) -> None:
    # The statements write columns by these names.
    assert [field.column for field in model._meta.concrete_fields] == [
        field.attname for field in model._meta.concrete_fields
    ]
