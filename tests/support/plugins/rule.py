"""The rule that says when a test runs.

A test runs on each submission, unless it is in ``tests/release`` or marked ``slow`` or ``long``.
The mark ``smoke`` brings such a test back, but not its long variants. All tests run before a
release. ``noxfile.py`` lists the folders that run on each database.
"""

import pytest
from django.db import connection
from django.test import TransactionTestCase

VENDORS = ("postgresql", "sqlite", "mysql")
DATABASE_FIXTURES = {"db", "transactional_db", "live_server"}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--submission", action="store_true", help="leave out the release tests")
    parser.addoption("--long", action="store_true", help="also run the tests marked long")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    chosen, others = [], []
    for item in items:
        is_chosen = _is_wanted(item, config) and connection.vendor in _vendors_of(item)
        (chosen if is_chosen else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = chosen


def _is_wanted(item: pytest.Item, config: pytest.Config) -> bool:
    if item.get_closest_marker("long"):
        return config.option.long
    if item.nodeid.startswith("tests/release/") or item.get_closest_marker("slow"):
        return not config.option.submission or bool(item.get_closest_marker("smoke"))
    return True


def _vendors_of(item: pytest.Item) -> tuple[str, ...]:
    """Return the databases on which a test can run. One that needs none runs beside SQLite's."""
    if mark := item.get_closest_marker("database"):
        assert set(mark.args) <= set(VENDORS), f"{item.nodeid} names an unknown database"
        return mark.args
    if "postgres_server" in item.fixturenames:
        return ("postgresql",)
    has_database = (
        item.get_closest_marker("django_db")
        or DATABASE_FIXTURES.intersection(item.fixturenames)
        or issubclass(item.cls or object, TransactionTestCase)
    )
    return VENDORS if has_database else ("sqlite",)
