"""The rule that gives each test one tier on each database.

A test has one *first run*, whose tier follows from its ``cost`` mark. Its runs on other databases
are *repeats*, which are in the tier ``extra`` unless they are likely to find something new. No step
runs that tier as such: the matrix chooses tests by their cost, with ``--quick`` and ``--slow``.

================  =============  ======================================
Cost              First run on   Tier of that run
================  =============  ======================================
no mark           SQLite         everyday if in ``EVERYDAY``, or else ci
``cost("slow")``  PostgreSQL     ci
``cost("long")``  PostgreSQL     long
================  =============  ======================================

- ``database(*names)`` names the only databases for a test. The database is then its subject, so its
  repeats are in the long tier.
- ``database(each=True)`` moves the repeats to CI, or those of a long test to the long tier.
- A test without a database runs once, beside those on SQLite.
- A repeat on a pool of processes runs only on PostgreSQL, in the long tier; see ``pools``.
"""

from enum import StrEnum
from pathlib import Path

import pytest
from django.db import connection
from django.test import TransactionTestCase

from tests.support.paths import ROOT
from tests.support.plugins.selections import save_files

VENDORS = ("postgresql", "sqlite", "mysql")
DATABASE_FIXTURES = {"db", "transactional_db", "live_server"}


def _paths(names: str) -> tuple[str, ...]:
    return tuple(f"tests/{name}" for name in names.split())


#: The tests of the code that can lose or repeat a job.
EVERYDAY = {
    "sqlite": _paths(
        "checks conf core jobs management migrations monitor private_apis pumps store "
        "system/conformance test_api_suggestions.py test_deletion.py test_operations.py "
        "test_operations_api.py"
    ),
    # PostgreSQL has statements of its own to claim jobs and to report their outcomes.
    "postgresql": _paths(
        "system/conformance/claim system/conformance/report pumps/pump/test_pump.py"
    ),
    "mysql": (),
}
NOT_EVERYDAY = _paths("jobs/masking pumps/reporting")
#: CI repeats these on PostgreSQL, unless they are slow and ran there first.
ABOUT_SQL = _paths(
    "migrations monitor pumps/attempts/test_atomic.py pumps/sessions store system/conformance "
    "test_deletion.py"
)
#: CI's step ``oldest`` repeats the quick ones of these on PostgreSQL, so the ci tier need not.
IN_OLDEST = _paths("system/conformance")
#: The long tier repeats these on each database.
ABOUT_RECOVERY = _paths(
    "system/processes/faults/database system/processes/faults/machines "
    "system/processes/faults/evidence system/processes/faults/overlaps "
    "system/processes/features/test_fatal_jobs.py system/processes/test_crashes.py system/torture"
)
#: These are not in the folders' ``__init__.py``, or each worker process would import pytest.
MARKS_OF_FOLDERS = {
    _paths("system/actions system/processes system/shop system/simulation system/torture"): (
        pytest.mark.cost("slow")
    ),
    _paths("system/combinations system/message_brokers system/processes/clusters"): (
        pytest.mark.cost("long")
    ),
    _paths(
        "store/plans system/processes/clusters system/processes/faults/database "
        "system/processes/faults/functions system/processes/faults/machines "
        "system/processes/faults/measurements"
    ): pytest.mark.cost(sensitive=True),
}


class Tier(StrEnum):
    EVERYDAY = "everyday"
    CI = "ci"
    LONG = "long"
    EXTRA = "extra"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tier",
        action="append",
        choices=[*map(str, Tier), "all"],
        help="run this tier (default: everyday, or all named tests that are not long)",
    )
    parser.addoption("--quick", action="store_true", help="of these tests, run only quick ones")
    parser.addoption("--slow", action="store_true", help="of these tests, run only slow ones")


def pytest_itemcollected(item: pytest.Item) -> None:
    for paths, mark in MARKS_OF_FOLDERS.items():
        if item.nodeid.startswith(paths):
            item.add_marker(mark)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare the everyday tier the import of folders that have no test for it."""
    if _chosen_tiers(config) != [Tier.EVERYDAY]:
        return None
    path, wanted = collection_path.relative_to(ROOT).as_posix(), EVERYDAY[connection.vendor]
    return not (path.startswith(wanted) or any(name.startswith(path) for name in wanted)) or None


@pytest.hookimpl(tryfirst=True)  # The saved files must include those that -m then leaves out.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tiers, chosen, others = _chosen_tiers(config), [], []
    for item in items:
        tier, cost = tier_of(item, connection.vendor), _cost_of(item)
        is_wanted = (tier in tiers or "all" in tiers) if tiers else cost != "long"
        if config.option.quick or config.option.slow:
            is_wanted &= cost == ("quick" if config.option.quick else "slow")
        (chosen if tier and is_wanted else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = chosen
    save_files(config, chosen)


def _chosen_tiers(config: pytest.Config) -> list[str]:
    has_paths = config.args_source is pytest.Config.ArgsSource.ARGS
    return config.option.tier or ([] if has_paths else [Tier.EVERYDAY])


def tier_of(item: pytest.Item, vendor: str) -> Tier | None:
    """Return the tier of a test on a database, or ``None`` if it does not run there."""
    vendors, cost, is_in = _vendors_of(item), _cost_of(item), item.nodeid.startswith
    if vendor not in vendors:
        return None
    if item.get_closest_marker("on_pool"):
        is_wanted = vendor == "postgresql" and not item.get_closest_marker("not_on_pool")
        return Tier.LONG if is_wanted else None
    is_on_each = any(mark.kwargs.get("each") for mark in item.iter_markers("database"))
    first = "sqlite" if "sqlite" in vendors and cost == "quick" else min(vendors, key=VENDORS.index)
    is_needed_for_sql = vendor == "postgresql" and (is_in(ABOUT_SQL) or vendors != VENDORS)
    if not (vendor == first or is_on_each or is_needed_for_sql):
        return Tier.LONG if vendors != VENDORS or is_in(ABOUT_RECOVERY) else Tier.EXTRA
    if cost != "quick":
        return Tier.LONG if cost == "long" else Tier.CI
    is_everyday = is_in(EVERYDAY[vendor]) and not is_in(NOT_EVERYDAY)
    if is_everyday and (vendor == "sqlite" or is_on_each):
        return Tier.EVERYDAY
    is_repeated_anyway = vendor == "postgresql" and vendor != first and is_in(IN_OLDEST)
    return Tier.EXTRA if is_repeated_anyway else Tier.CI


def _cost_of(item: pytest.Item) -> str:
    """Return the highest of a test's costs."""
    costs = {cost for mark in item.iter_markers("cost") for cost in mark.args}
    assert costs <= {"slow", "long"}, f"{item.nodeid} has an unknown cost"
    return next((cost for cost in ("long", "slow") if cost in costs), "quick")


def _vendors_of(item: pytest.Item) -> tuple[str, ...]:
    """Return the databases on which a test can run."""
    if names := next((mark.args for mark in item.iter_markers("database") if mark.args), ()):
        assert set(names) <= set(VENDORS), f"{item.nodeid} names an unknown database"
        return names
    if "postgres_server" in item.fixturenames:
        return ("postgresql",)
    has_database = (
        item.get_closest_marker("django_db")
        or DATABASE_FIXTURES.intersection(item.fixturenames)
        or issubclass(item.cls or object, TransactionTestCase)
    )
    return VENDORS if has_database else ("sqlite",)
