"""What a release has offered goes only with a note, and what it has stored opens whole."""

import re
from contextlib import ExitStack

import pytest
from django.db import connection

from testproject.devmysql import GivenMySQL
from tests.release.formats.archives import last_release
from tests.release.formats.record import HERE, run_keeper_module
from tests.support.paths import ROOT
from tests.support.surface import CHANGELOG, SURFACE, find_lost_names, is_named

RELEASES = sorted(path.stem for path in (HERE / "data").glob("*.json"))
BEFORE_MYSQL = ("956c0f3", "ffc2410")
FIRST_RELEASE, FIRST_ON_MYSQL = "956c0f3", "341cac7"


@pytest.mark.smoke
@pytest.mark.database("sqlite")
def test_public_surface_is_recorded_and_the_changelog_names_what_it_has_lost(tmp_path):
    run_keeper_module("surface", folder=tmp_path)
    now = set((tmp_path / "surface.txt").read_text().splitlines())
    released = set(SURFACE.read_text().splitlines())
    changelog = CHANGELOG.read_text()
    unnamed = {name for name in find_lost_names(released, now) if not is_named(name, changelog)}
    assert unnamed == set(), 'keep these, or name them in backticks under "To upgrade"'
    assert now - released == set(), (
        "main counts as released: run python -m tests.release.formats.record"
    )


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("backwave.Job.cls", "cls"),
        ("backwave.old.Task.delay takes args=", "old"),
        ("backwave.Job.wait takes timeout=", "timeout="),
        ("backwave.Job.wait takes argument 2", "wait"),
        ("backwave.Job.wait requires 0", "wait"),
        ("command runpumps --check", "--check"),
    ],
)
def test_lost_line_needs_its_whole_name_in_the_newest_section(line, name):
    now = {"backwave.Job.wait", "backwave.Job.wait requires 1", "command runpumps"}
    assert find_lost_names({line, *now}, now) == {name}
    assert is_named(name, f"\n## Unreleased\nRemove `{name}`.")
    assert not is_named(name, f"\n## Unreleased\n{name} `x{name}`\n## 1.0\n`{name}`")


def marks_on_sqlite(release):
    """Each submission opens the oldest and the newest data."""
    return [pytest.mark.smoke] if release in {FIRST_RELEASE, last_release()} else []


def marks_on_servers(release, *, oldest):
    """On a server, only the long tests open the data between the oldest and the newest."""
    return [] if release in {oldest, last_release()} else [pytest.mark.long]


@pytest.fixture(scope="module")
def sqlite_snapshots(tmp_path_factory, worker_id):
    """A folder for empty databases at each release's schema. All workers of a run share it."""
    base = tmp_path_factory.getbasetemp()
    folder = (base if worker_id == "master" else base.parent) / "snapshots"
    folder.mkdir(exist_ok=True)
    return folder


@pytest.mark.parametrize(
    ("vendor", "release"),
    [
        *(
            pytest.param(
                "sqlite", each, marks=[pytest.mark.database("sqlite"), *marks_on_sqlite(each)]
            )
            for each in RELEASES
        ),
        *(
            pytest.param(
                "postgresql",
                each,
                marks=[
                    pytest.mark.database("postgresql"),
                    *marks_on_servers(each, oldest=FIRST_RELEASE),
                ],
            )
            for each in RELEASES
        ),
    ],
)
def test_data_opens_whole_and_unfinished_jobs_end(release, vendor, tmp_path, request):
    data = HERE / "data" / f"{release}.json"
    if vendor == "postgresql":
        server = request.getfixturevalue("postgres_server")
        options = {"url": server.create_database("release_" + re.sub(r"\W", "_", release))}
    else:
        options = {"SQLITE_SNAPSHOTS": str(request.getfixturevalue("sqlite_snapshots"))}
    run_keeper_module("upgrade", folder=tmp_path, RELEASE=release, **options)
    # Released migrations still make the tables that they made then.
    assert (tmp_path / "schema.txt").read_text() == data.with_suffix(f".{vendor}.txt").read_text()


@pytest.mark.database("mysql")
@pytest.mark.parametrize(
    "release",
    [
        pytest.param(each, marks=marks_on_servers(each, oldest=FIRST_ON_MYSQL))
        for each in RELEASES
        if each not in BEFORE_MYSQL
    ],
)
def test_data_on_mysql_opens_whole_and_unfinished_jobs_end(release, tmp_path, database_url):
    data = HERE / "data" / f"{release}.json"
    with GivenMySQL(database_url) as server:
        run_keeper_module(
            "upgrade",
            folder=tmp_path,
            url=server.create_database("release"),
            RELEASE=release,
        )
    kind = "mariadb" if connection.mysql_is_mariadb else "mysql"
    assert (tmp_path / "schema.txt").read_text() == data.with_suffix(f".{kind}.txt").read_text()


@pytest.mark.database("sqlite", "postgresql", "mysql")
def test_jobs_of_the_celery_bridge_and_of_old_limits_open_and_run(tmp_path, request):
    with ExitStack() as stack:
        url = None
        if connection.vendor == "postgresql":
            url = request.getfixturevalue("postgres_server").create_database("old_forms")
        elif connection.vendor == "mysql":
            server = stack.enter_context(GivenMySQL(request.getfixturevalue("database_url")))
            url = server.create_database("old_forms")
        run_keeper_module("upgrade_old_forms", folder=tmp_path, url=url, CELERY="yes")


def test_ids_of_removed_checks_are_not_used_again():
    code = "".join(path.read_text() for path in (ROOT / "backwave_django").rglob("*.py"))
    assert re.findall(r"\b(?:E002|E024|E025|E028|I001|I003|W003|W047)\b", code) == []
