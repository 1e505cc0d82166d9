"""One run of the tests is a run on one database: the one that ``DATABASE_URL`` names.

Without it that is SQLite, in a fresh file. ``python -m tests`` makes a run on each database.
"""

import gc
import logging
import os
import shutil
import signal
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import quote
from weakref import WeakSet

import pytest
from django.conf import settings
from django.contrib.contenttypes.models import ContentType
from django.db import connection
from django.test import TransactionTestCase, override_settings
from hypothesis import HealthCheck, find
from hypothesis import settings as hypothesis_settings
from hypothesis.strategies import none
from pytest_django import DjangoDbBlocker

from backwave_django.checks import declarations as declaration_checks
from backwave_django.monitor import error_texts
from testproject.devpostgres import PrivatePostgres
from tests.support.declarations import Declarations
from tests.support.flushing import empty_databases
from tests.support.paths import ROOT

pytest_plugins = [
    "tests.support.plugins.platforms",
    "tests.support.plugins.pools",
    "tests.support.plugins.replays",
    "tests.support.plugins.rule",
]

# How long an example takes says something about the machine, not about what is tested.
hypothesis_settings.register_profile(
    "any machine", deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
hypothesis_settings.load_profile("any machine")

_DECLARATIONS = pytest.StashKey[Declarations]()


def pytest_configure() -> None:
    """Undo what ``&`` and ``nohup`` do to signals, because tests and their children inherit it."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for name in ("SIGQUIT", "SIGHUP", "SIGTERM"):
        if hasattr(signal, name) and signal.getsignal(getattr(signal, name)) is signal.SIG_IGN:
            # A handler, unlike SIG_IGN, is not passed on to the programs that a test starts.
            signal.signal(getattr(signal, name), lambda *_: None)


def pytest_collection() -> None:
    """Let Hypothesis make its random generator before ``gc.freeze`` hides who holds that one.

    It runs the garbage collector to find out, which is cheap only while there are no tests.
    """
    find(none(), lambda _: True, settings=hypothesis_settings(database=None))


def pytest_collection_finish() -> None:
    """Spare the garbage collector the modules and tests, which live as long as the process."""
    gc.freeze()


@pytest.fixture(scope="session")
def django_db_modify_db_settings(
    django_db_modify_db_settings: None, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """Put a SQLite test database into a directory of its own.

    A file, because threads and child processes share it; a fresh one, because SQLite would
    replay the write-ahead log that a killed run left next to it.
    """
    if connection.vendor == "sqlite":
        fresh = tmp_path_factory.mktemp("database") / "test.sqlite3"
        settings.DATABASES["default"]["TEST"]["NAME"] = str(fresh)


@pytest.fixture(scope="session")
def django_db_setup(django_db_setup: None, django_db_blocker: DjangoDbBlocker) -> Iterator[None]:
    """End and name the sessions that tests have left, because PostgreSQL would refuse the drop.

    ``tests/release/processes/features/test_attempt_sessions.py`` checks that pumps close theirs.
    """
    yield
    # Without a test database, the connection leads to the database that DATABASE_URL names.
    name = connection.settings_dict["NAME"]
    if connection.vendor != "postgresql" or not name.startswith("test_"):
        return
    with django_db_blocker.unblock(), connection.cursor() as cursor:
        cursor.execute(
            "SELECT pg_terminate_backend(pid), application_name, backend_start::text, query"
            " FROM pg_stat_activity WHERE datname = current_database()"
            " AND pid <> pg_backend_pid() AND backend_type = 'client backend'"
        )
        left = cursor.fetchall()
    with warnings.catch_warnings(action="always"):
        for _ended, *session in left:
            warnings.warn(f"a test has left a session open: {session}", stacklevel=1)


# pytest spends time on each automatic fixture for each test, so there is only one for each scope.
@pytest.fixture(scope="session", autouse=True)
def _defaults_of_tests() -> Iterator[None]:
    """Change what all tests need to be different from a real project."""
    changed_settings = override_settings(
        # Hundreds of tests make an administrator, and a good hash takes long.
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        # The tests' servers trade durability for speed, and their queues lack groups.
        SILENCED_SYSTEM_CHECKS=["backwave.W001", "backwave.W090", "backwave.W091"],
    )
    with changed_settings, pytest.MonkeyPatch.context() as patch:
        # This empties the database after a test that commits, in a tenth of the time.
        patch.setattr(TransactionTestCase, "_fixture_teardown", empty_databases)
        # Tests declare job types that only Linux can isolate, which other systems would warn about.
        patch.setattr(declaration_checks, "SUPPORTS_OWN_PROCESS", True)
        patch.setattr(declaration_checks, "IS_LINUX", True)
        yield


@pytest.fixture(scope="session")
def _first_handlers() -> dict[logging.Logger, list[logging.Handler]]:
    loggers = [logging.getLogger(), logging.getLogger("backwave")]
    return {logger: logger.handlers.copy() for logger in loggers}


@pytest.fixture(autouse=True)
def _isolated_from_other_tests(
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
    _first_handlers: dict[logging.Logger, list[logging.Handler]],
) -> None:
    """Hide what other tests have left or declared, and prepare to forget what this one declares."""
    # These caches hold IDs, which are used again.
    ContentType.objects.clear_cache()
    error_texts._cache.clear()

    # The system checks would report the Celery apps of other tests.
    monkeypatch.setattr("celery._state._apps", WeakSet())

    # The streams of other tests' log handlers may have been closed.
    for logger, handlers in _first_handlers.items():
        logger.handlers = handlers.copy()

    declarations = request.node.stash[_DECLARATIONS] = Declarations()
    if not request.node.get_closest_marker("all_declarations"):
        declarations.hide_unrelated(request.node.getparent(pytest.Module).obj.__name__)


@pytest.fixture(scope="session")
def database_vendor() -> str:
    """``sqlite`` or ``postgresql``: the database of this run."""
    return connection.vendor


@pytest.fixture
def database_url(transactional_db: None) -> str:
    """The ``DATABASE_URL`` of the test database, for child processes."""
    values = connection.settings_dict
    if connection.vendor == "sqlite":
        return f"sqlite:///{values['NAME']}"
    user, password = quote(values["USER"], safe=""), quote(values["PASSWORD"], safe="")
    scheme = "mysql" if connection.vendor == "mysql" else "postgres"
    return f"{scheme}://{user}:{password}@{values['HOST']}:{values['PORT']}/{values['NAME']}"


@pytest.fixture
def child_environ(database_url: str, tmp_path: Path) -> dict[str, str]:
    """The environment of a child process that works on this test's database."""
    return {
        **os.environ,
        "DATABASE_URL": database_url,
        "DEBUG": "0",
        "DJANGO_SETTINGS_MODULE": "testproject.settings",
        "PYTHONPATH": str(ROOT),
        "PYTHONUNBUFFERED": "1",
        "SHOP_VAR_DIR": str(tmp_path / "var"),
    }


@pytest.fixture(scope="session")
def _postgres_server() -> Iterator[PrivatePostgres]:
    with PrivatePostgres(settings={"fsync": "off"}) as server:
        yield server


@pytest.fixture
def postgres_server(_postgres_server: PrivatePostgres) -> Iterator[PrivatePostgres]:
    """A server that is not the run's: a test may stop, suspend or crash it.

    It is up when a test begins, whatever the test before did. Such tests are left out of
    SQLite's run.
    """
    yield _postgres_server
    _postgres_server.revive()


@pytest.fixture(scope="session")
def need_program() -> Callable[[str], str]:
    """Return the path of an optional program, or skip the test by the program's name."""

    def find(name: str) -> str:
        path = shutil.which(name, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/local/sbin")
        if path is None:
            pytest.skip(f"needs the program {name}, which is not installed")
        return path

    return find


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """Restore the declarations last, because ``monkeypatch`` outlasts the fixtures of this file."""
    try:
        return (yield)
    finally:
        if _DECLARATIONS in item.stash:
            item.stash[_DECLARATIONS].restore()
            del item.stash[_DECLARATIONS]
