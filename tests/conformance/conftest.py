"""The stores that the conformance tests run against."""

from collections.abc import Callable, Iterator
from contextlib import nullcontext

import pytest
from django.db import connection
from django.test import TransactionTestCase

from backwave_django.core.contract import Store
from backwave_django.core.store_settings import StoreSettings
from backwave_django.store.store import DatabaseStore
from tests.conformance.subjects import (
    Subject,
    django_subject,
    floors_subject,
    memory_subject,
    pump_subject,
    server_side_binding,
)
from tests.support.builders import T0
from tests.support.memory_store import MemoryStore, Snapshot

# Failed comparisons of the two stores should show the differences.
pytest.register_assert_rewrite("tests.conformance.differential.store_pair")

MakeSubject = Callable[[StoreSettings], Subject]

ON_A_DATABASE = pytest.mark.django_db(transaction=True)
SUBJECTS = {
    "memory": memory_subject,
    "django": django_subject,
    "pump": pump_subject,
    "floors": floors_subject,
    "server_binding": django_subject,
}
#: A pump's own connection and Django's run the same statements, so Django's can wait for a release.
MARKS = {
    "memory": [],
    "django": [ON_A_DATABASE, pytest.mark.slow],
    "pump": [ON_A_DATABASE],
}
#: In production, these operations never use Django's connection. Only the test harness does that.
ONLY_IN_PUMPS = (
    "claim.",
    *("maintenance.test_expire", "maintenance.test_settle"),
    *("maintenance.test_trials", "report.test_heartbeat", "report.test_report"),
    *("report.test_unroutable", "schedules.test_runs"),
)


def pytest_configure(config: pytest.Config) -> None:
    """Declare the markers of this suite."""
    config.addinivalue_line(
        "markers", "row_locks: the clause is about rows that another transaction holds"
    )
    config.addinivalue_line("markers", "on_databases: the clause is about databases only")
    config.addinivalue_line("markers", "shutdown_locks: it needs a pump's connection to a server")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run a test against every store. Tests of row locks skip SQLite, which has none."""
    if "make_subject" not in metafunc.fixturenames:
        return
    needs_row_locks = metafunc.definition.get_closest_marker("row_locks") is not None
    needs_database = metafunc.definition.get_closest_marker("on_databases") is not None
    names = [] if needs_database else ["memory"]
    if metafunc.definition.get_closest_marker("shutdown_locks"):
        names += ["pump"] if needs_database or connection.vendor != "sqlite" else []
    elif not (needs_row_locks and connection.vendor == "sqlite"):
        names += ["django", "pump"]
    marks = MARKS
    if metafunc.module.__name__.removeprefix(f"{__package__}.").startswith(ONLY_IN_PUMPS):
        marks = MARKS | {"django": [ON_A_DATABASE, pytest.mark.long]}
    parameters = [pytest.param(name, marks=marks[name]) for name in names]
    if "django" in names and connection.vendor == "postgresql":
        is_about_claims = metafunc.definition.path.parent.name == "claim"
        cost = pytest.mark.slow if is_about_claims else pytest.mark.long
        parameters.append(pytest.param("floors", marks=[ON_A_DATABASE, cost]))
        parameters.append(pytest.param("server_binding", marks=marks["django"]))
    metafunc.parametrize("make_subject", parameters, indirect=True)


@pytest.fixture(scope="module", autouse=True)
def _one_connection() -> Iterator[None]:
    """Keep Django's connection between tests, because a new one must read the schema again."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TransactionTestCase, "_should_reload_connections", lambda _case: False)
        yield
    connection.close()


@pytest.fixture
def make_subject(request: pytest.FixtureRequest) -> Iterator[MakeSubject]:
    """Yield a function that builds a store of one kind with the test's own settings."""
    subjects: list[Subject] = []

    def make(settings: StoreSettings) -> Subject:
        subjects.append(SUBJECTS[request.param](settings))
        return subjects[-1]

    with server_side_binding() if request.param == "server_binding" else nullcontext():
        yield make
    for subject in subjects:
        if isinstance(subject.store, DatabaseStore):
            subject.store.close()


@pytest.fixture
def subject(make_subject: MakeSubject) -> Subject:
    """An empty store with default settings."""
    return make_subject(StoreSettings())


@pytest.fixture
def store(subject: Subject) -> Store:
    """The store itself."""
    return subject.store


@pytest.fixture
def observe(subject: Subject) -> Callable[[], Snapshot]:
    """Read the whole visible state."""
    return subject.observe


class Clock:
    now = T0


@pytest.fixture
def clock(store):
    """Stop the store's clock, until the test sets its ``now``."""
    clock = Clock()
    if isinstance(store, MemoryStore):
        store.tables.clock = lambda: clock.now
    else:
        store.fixed_clock = lambda: clock.now
    return clock
