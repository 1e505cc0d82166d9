"""System checks: each reports under its id, names the setting and says what to write."""

import ast
import copy
import sys
from pkgutil import iter_modules

import pytest
from django.conf import settings
from django.core import checks as django_checks
from django.core.checks import Error, registry, run_checks
from django.db import connections
from django.db.utils import ConnectionHandler
from django.test import override_settings

import backwave_django as backwave
from backwave_django import checks, conf
from backwave_django.checks import databases as database_checks
from backwave_django.checks import declarations
from backwave_django.checks import settings as setting_checks
from backwave_django.checks.databases import check_database_server, check_database_settings
from backwave_django.checks.settings import (
    check_dotted_paths_importable,
    check_settings,
    check_unserved_queues,
)
from backwave_django.conf import config
from backwave_django.jobs.declare.job_type import Declaration, JobType
from backwave_django.jobs.declare.registry import JobTypeRegistry

SQLITE_OPTIONS = {
    "transaction_mode": "IMMEDIATE",
    "timeout": 20,
    "init_command": "PRAGMA journal_mode = WAL; PRAGMA synchronous=NORMAL;",
}


def ids(messages):
    return [message.id for message in messages]


@pytest.fixture
def databases(monkeypatch):
    """Let the checks see other settings of databases; nothing is connected to."""

    def see(more=None, /, **changes):
        values = {**copy.deepcopy(settings.DATABASES), **(more or {})}
        values["default"] = {**values["default"], "OPTIONS": {}, **changes}
        for module in (database_checks, config):
            monkeypatch.setattr(module, "connections", ConnectionHandler(values))

    return see


@pytest.fixture
def job_types(monkeypatch):
    """A registry for one test: other tests declare what they like."""
    registry = JobTypeRegistry()
    for module in (setting_checks, database_checks):
        monkeypatch.setattr(module, "registry", registry)
    return registry


def test_the_project_of_these_tests_is_clean(job_types):
    assert run_checks(tags=["backwave"]) == []


def test_all_checks_are_registered():
    registered = registry.registry.get_checks(include_deployment_checks=True)
    names = [f"{checks.__name__}.{each.name}" for each in iter_modules(checks.__path__)]
    # These are loaded only when a check needs them, and declare none of their own.
    helpers = (".mysql", ".durability", ".resumable", ".row_schedules")
    modules = [sys.modules[name] for name in names if not name.endswith(helpers)]
    found = {
        one
        for each in modules
        for name, one in vars(each).items()
        if name.startswith("check_") and getattr(one, "__module__", None) == each.__name__
    }
    assert check_settings in found
    assert found <= set(registered)


def test_wrong_setting_is_an_error_with_its_id_and_what_is_valid():
    with override_settings(BACKWAVE={"GROUPS": {"a": {"POOL_SIZE": 0}}}):
        (found,) = run_checks(tags=["backwave"])
    assert found == Error(
        'BACKWAVE["GROUPS"]["a"]["POOL_SIZE"] is 0.',
        hint="Set an integer, 1 or more.",
        id="backwave.E007",
    )


def test_limit_of_a_queue_that_cannot_be_is_an_error():
    with override_settings(
        BACKWAVE={"LIMITS": {"mail": {"LIMIT": 5, "RATE": "0/second", "STRICT": False}}}
    ):
        (found,) = run_checks(tags=["backwave"])
    assert found == Error(
        'BACKWAVE["LIMITS"]["mail"]["RATE"] is \'0/second\'.',
        hint="Use 1 to 1,000,000 starts.",
        id="backwave.E037",
    )


def test_heartbeat_as_long_as_the_lease_is_an_error():
    with override_settings(BACKWAVE={"GROUPS": {"a": {"HEARTBEAT_INTERVAL": 60}}}):
        (found,) = check_settings()
    assert found.id == "backwave.E015"
    assert "LEASE_DURATION (1 min)" in (found.hint or "")


def test_project_without_time_zones_is_an_error():
    with override_settings(USE_TZ=False):
        (found,) = check_settings()
    assert (found.id, found.hint) == ("backwave.E030", "Set USE_TZ = True.")


@pytest.mark.parametrize(
    ("values", "identifier", "words"),
    [
        ({"SERVICES": "nowhere.register"}, "backwave.E021", "nowhere"),
        ({"SERVICES": "testproject.settings.BASE_DIR"}, "backwave.E021", "cannot be called"),
        ({"SERVICES": "register"}, "backwave.E021", "register"),
        ({"MIDDLEWARE": ["shop.nowhere.first"]}, "backwave.E022", "shop"),
    ],
)
def test_path_that_leads_nowhere_is_an_error(values, identifier, words):
    with override_settings(BACKWAVE=values):
        (found,) = check_dotted_paths_importable()
    assert found.id == identifier
    assert words in found.msg


def test_schedule_whose_queue_no_group_serves_is_an_error(settings):
    # Other tests' job types have queues too.
    queues = {each.queue for each in setting_checks.registry.all()}
    settings.BACKWAVE = {"GROUPS": {"default": {"QUEUES": sorted({"default", *queues})}}}

    @backwave.job("shop.sweep")
    def sweep() -> None: ...

    backwave.add_schedule("nightly", every=60, job=sweep.options(queue="night").s())
    (found,) = check_unserved_queues()
    assert (found.id, found.level) == ("backwave.W001", django_checks.ERROR)
    assert found.msg == "nightly uses queue 'night', but no group serves it."


def test_job_type_whose_queue_no_group_serves_is_an_error(job_types):
    def body() -> None: ...

    for name in ("a", "b", "c", "d"):
        job_types.add(JobType(body, Declaration(wire_name=f"shop.{name}", queue="bulk")))
    with override_settings(BACKWAVE={}):
        found = check_unserved_queues()
    assert found == [
        django_checks.Error(
            "shop.a, shop.b, shop.c and 1 more use queue 'bulk', but no group serves it.",
            hint='In BACKWAVE["GROUPS"]["default"], set "QUEUES": {"default": 1, "bulk": 1}.',
            id="backwave.W001",
        )
    ]


@pytest.mark.parametrize(
    ("given", "start"),
    [
        (["default"], '{"default": 1, "q0": 1, '),
        ({"default": 3, "mail": 2}, '{"default": 3, "mail": 2, "q0": 1, '),
        (["mail", "default"], '["mail", "default", "q0", '),
    ],
)
def test_many_queues_get_one_error_whose_setting_serves_them(job_types, settings, given, start):
    def body() -> None: ...

    for number in range(39):
        job_types.add(JobType(body, Declaration(wire_name=f"shop.{number}", queue=f"q{number}")))
    settings.BACKWAVE = {"GROUPS": {"main": {"QUEUES": given}}}
    (found,) = check_unserved_queues()
    value = found.hint.removeprefix('In BACKWAVE["GROUPS"]["main"], set "QUEUES": ')
    assert value.startswith(start)
    settings.BACKWAVE = {"GROUPS": {"main": {"QUEUES": ast.literal_eval(value[:-1])}}}
    assert check_unserved_queues() == []


def test_job_type_with_a_served_queue_is_clean(job_types):
    def body() -> None: ...

    job_types.add(JobType(body, Declaration(wire_name="shop.a")))
    with override_settings(BACKWAVE={}):
        assert check_unserved_queues() == []


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, []),
        ({"transaction_mode": "DEFERRED"}, ["backwave.W002"]),
        ({"timeout": 5}, ["backwave.W002"]),
        ({"timeout": 20, "init_command": "PRAGMA busy_timeout = 100"}, ["backwave.W002"]),
        ({"init_command": "PRAGMA busy_timeout = 30000"}, []),
    ],
)
def test_sqlite_that_does_not_wait_for_its_lock_is_warned_about(databases, options, expected):
    databases(ENGINE="django.db.backends.sqlite3", NAME="x.sqlite3", OPTIONS=options)
    assert ids(check_database_settings()) == expected


def test_sqlite_as_documented_is_clean(databases):
    databases(ENGINE="django.db.backends.sqlite3", NAME="x.sqlite3", OPTIONS=SQLITE_OPTIONS)
    assert check_database_settings() == []


@pytest.mark.parametrize("name", [":memory:", "file:jobs?mode=memory&cache=shared"])
def test_sqlite_in_memory_is_warned_about(databases, name):
    databases(ENGINE="django.db.backends.sqlite3", NAME=name)
    assert ids(check_database_settings()) == ["backwave.W006"]


@pytest.mark.parametrize(("zone", "found"), [("Europe/Zurich", ["backwave.W048"]), ("UTC", [])])
def test_sqlite_in_local_time_is_warned_about(databases, zone, found):
    databases(ENGINE="django.db.backends.sqlite3", NAME="x", OPTIONS=SQLITE_OPTIONS, TIME_ZONE=zone)
    assert ids(check_database_settings()) == found


def test_database_without_statements_is_an_error(databases):
    databases(ENGINE="django.db.backends.dummy")
    (found,) = check_database_settings()
    assert found.id == "backwave.E031"
    assert "PostgreSQL, MySQL, MariaDB or SQLite" in (found.hint or "")


def test_pool_that_is_smaller_than_the_group_is_warned_about(databases):
    pool = {"min_size": 1, "max_size": 3}
    databases(
        ENGINE="django.db.backends.postgresql",
        NAME="x",
        CONN_HEALTH_CHECKS=True,
        OPTIONS={"pool": pool},
    )
    with override_settings(BACKWAVE={"GROUPS": {"a": {"POOL_SIZE": 4, "PUMPS": 2}, "b": {}}}):
        small, other = check_database_settings()
    assert (small.id, other.id) == ("backwave.W005", "backwave.W005")
    assert "allows 3 connections" in small.msg
    assert '"max_size" to 8 or more' in (small.hint or "")
    assert '"max_size" to 20 or more' in (other.hint or "")


def test_pool_that_is_large_enough_is_clean(databases):
    databases(
        ENGINE="django.db.backends.postgresql",
        NAME="x",
        CONN_HEALTH_CHECKS=True,
        OPTIONS={"pool": {"max_size": 20}},
    )
    with override_settings(BACKWAVE={}):
        assert check_database_settings() == []


def test_pool_needs_room_for_the_calls_of_async_jobs_alone(databases, job_types):
    async def body() -> None: ...

    job_types.add(JobType(body, Declaration(wire_name="shop.ask", queue="llm")))
    databases(
        ENGINE="django.db.backends.postgresql",
        NAME="x",
        CONN_HEALTH_CHECKS=True,
        OPTIONS={"pool": {"max_size": 20}},
    )
    groups = {"llm": {"QUEUES": ["llm"], "POOL_SIZE": 1000}}
    with override_settings(BACKWAVE={"GROUPS": groups}):
        assert check_database_settings() == []


def test_pool_with_its_own_default_is_warned_about(databases):
    databases(
        ENGINE="django.db.backends.postgresql",
        NAME="x",
        CONN_HEALTH_CHECKS=True,
        OPTIONS={"pool": True},
    )
    with override_settings(BACKWAVE={}):
        assert ids(check_database_settings()) == ["backwave.W005"]


def test_pool_without_health_checks_is_warned_about(databases):
    databases(ENGINE="django.db.backends.postgresql", NAME="x", OPTIONS={"pool": {"max_size": 20}})
    with override_settings(BACKWAVE={}):
        assert ids(check_database_settings()) == ["backwave.W082"]


POOLED = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": "x",
    "DISABLE_SERVER_SIDE_CURSORS": True,
}


def test_pooler_needs_a_way_past_it_and_nothing_prepared(databases):
    databases(**POOLED, OPTIONS={"prepare_threshold": 5})
    with override_settings(BACKWAVE={}):
        listening, prepared = check_database_settings()
    assert (listening.id, prepared.id) == ("backwave.W007", "backwave.W008")
    assert 'BACKWAVE["DIRECT_DATABASE"] to an alias that bypasses' in (listening.hint or "")


def test_pooler_with_a_way_past_it_is_clean(databases):
    databases({"direct": {**POOLED, "DISABLE_SERVER_SIDE_CURSORS": False}}, **POOLED)
    with override_settings(BACKWAVE={"DIRECT_DATABASE": "direct"}):
        assert check_database_settings() == []
        assert conf.get_config().is_behind_pooler


def test_disabled_cursors_without_a_pooler_can_be_told_apart(databases):
    databases(**POOLED)
    with override_settings(BACKWAVE={"DIRECT_DATABASE": "default"}):
        assert check_database_settings() == []
        assert not conf.get_config().is_behind_pooler


def test_wrong_settings_are_reported_alone(databases):
    databases(ENGINE="django.db.backends.dummy")
    with override_settings(BACKWAVE={"HINTS": 1}):
        assert ids(run_checks(tags=["backwave"])) == ["backwave.E027"]


@pytest.mark.django_db
def test_the_server_of_these_tests_is_new_enough():
    assert check_database_server(databases=list(connections)) == []


@pytest.mark.parametrize("version", ["2.9.10 (dt dec pq3 ext lo64)", "3.1.20"])
def test_driver_that_pumps_cannot_use_is_an_error(databases, monkeypatch, version):
    databases(ENGINE="django.db.backends.postgresql")
    assert check_database_settings() == []
    monkeypatch.setattr("psycopg.__version__", version)
    (message,) = check_database_settings()
    assert message.id == "backwave.E060"
    assert "backwave-django[postgres]" in message.hint


@pytest.mark.parametrize(
    "values",
    [{"LIMITS": {"mial": 1}}, {"MAX_WAIT": {"mial": 60}}],
)
def test_setting_for_a_queue_that_no_group_serves_is_warned_about(values, settings):
    settings.BACKWAVE = values
    assert ids(setting_checks.check_configured_queues_served()) == ["backwave.W060"]


def test_job_type_that_cannot_get_its_own_process_is_warned_about(job_types, monkeypatch):
    monkeypatch.setattr(declarations, "registry", job_types)
    job_types.add(JobType(lambda: None, Declaration(wire_name="shop.a", own_process=True)))
    assert declarations.check_own_process_support() == []
    monkeypatch.setattr(declarations, "SUPPORTS_OWN_PROCESS", False)  # as on Windows
    assert ids(declarations.check_own_process_support()) == ["backwave.W009"]


def test_group_that_cannot_have_its_processes_is_warned_about(settings, monkeypatch):
    settings.BACKWAVE = {"GROUPS": {"default": {"POOL_TYPE": " Processes"}}}
    assert declarations.check_process_pool_support() == []
    monkeypatch.setattr(declarations, "SUPPORTS_OWN_PROCESS", False)  # as on Windows
    assert ids(declarations.check_process_pool_support()) == ["backwave.W009"]


def test_job_type_that_is_named_like_another_queue_is_warned_about(
    job_types, monkeypatch, settings
):
    monkeypatch.setattr(declarations, "registry", job_types)
    settings.BACKWAVE = {"GROUPS": {"default": {"QUEUES": ["default", "mail"]}}}
    job_types.add(JobType(lambda: None, Declaration(wire_name="mail")))
    assert ids(declarations.check_likely_job_type_mistakes()) == ["backwave.W077"]


@pytest.mark.parametrize("queues", [["default", "*"], {"default": 1, "mail.*": 2}])
def test_wildcard_among_the_queues_is_a_warning(settings, queues):
    settings.BACKWAVE = {"GROUPS": {"default": {"QUEUES": queues}}}
    assert "backwave.W095" in {each.id for each in django_checks.run_checks(tags=["backwave"])}
