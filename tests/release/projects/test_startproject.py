"""A project from ``django-admin startproject``: Django's commands, and a user's tests."""

import json
import shutil
from pathlib import Path

import pytest
from django.db import connection

from tests.release.projects.projects import Project, create_environment, run

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.timeout(600),
]

GROUPS = "print(*Group.objects.order_by('name'))"


@pytest.fixture(scope="module")
def project(wheel, tmp_path_factory):
    """The project has the database of this run, and otherwise the settings that Django wrote."""
    place = tmp_path_factory.mktemp("startproject")
    extra = {"postgresql": "[postgres]", "mysql": "[mysql]"}.get(connection.vendor, "")
    python = create_environment(place / ".venv", f"{wheel}{extra}", "pytest-django", "pytest-xdist")
    run(python, "-m", "django", "startproject", "site_", ".", cwd=place)
    shutil.copytree(Path(__file__).parent / "notes", place / "notes")
    project = Project(python, place)
    project.append("site_/settings.py", 'INSTALLED_APPS += ["backwave_django", "notes"]')
    if connection.vendor == "sqlite":
        project.manage("migrate")
        yield project
        return
    server = {key: connection.settings_dict[key] for key in ("USER", "PASSWORD", "HOST", "PORT")}
    name = f"project_{place.parent.name}".replace("-", "_")
    database = {"ENGINE": connection.settings_dict["ENGINE"], "NAME": name, **server}
    project.append("site_/settings.py", f"DATABASES = {{'default': {database!r}}}")
    on_server = "from django.db import connection as c\nwith c._nodb_cursor() as it: it.execute"
    project.shell(f"{on_server}('CREATE DATABASE {name}')")
    project.manage("migrate")
    yield project
    project.shell(f"{on_server}('DROP DATABASE {name}')")


@pytest.mark.long
def test_commands_that_read_apps_and_tables_work(project):
    assert "No changes detected" in project.manage("makemigrations", "--check")
    assert "[ ]" not in project.manage("showmigrations")
    assert "backwave_job" in project.manage("sqlmigrate", "backwave", "0001")
    assert "backwave_job" in project.manage("sqlflush")
    assert "backwave_job" in project.manage("inspectdb")
    project.manage("check", "--database", "default")
    project.manage("sqlsequencereset", "backwave")
    project.manage("remove_stale_contenttypes", "--include-stale-apps", "--no-input")
    project.append("site_/settings.py", "STATIC_ROOT = BASE_DIR / 'static'")
    project.manage("collectstatic", "--no-input")
    assert (project.place / "static" / "backwave" / "admin.css").exists()


def dump(project):
    """Django cuts times to milliseconds, and writes a whole second with or without ".000"."""
    text = project.manage("dumpdata", "backwave", "--skip-checks")
    return json.loads(text.replace('.000Z"', 'Z"'))


@pytest.mark.long
def test_jobs_outlast_dumpdata_flush_and_loaddata(project):
    enqueue = "from notes.jobs import create_group; create_group.enqueue"
    project.shell(f"{enqueue}('ended')")
    project.manage("runpumps", "--drain")
    project.manage("backwave_pause", "default", "--reason", "moving")
    project.shell(f"{enqueue}('waiting')")
    before = dump(project)
    project.manage("dumpdata", "--natural-foreign", "--natural-primary", "-o", "all.json")

    assert "Schedule nightly: created" in project.manage("flush", "--no-input")
    project.manage("loaddata", "all.json")
    assert dump(project) == before
    project.manage("backwave_resume", "default", "--reason", "moved")
    project.manage("runpumps", "--drain")
    assert project.shell(GROUPS) == "ended waiting"


@pytest.mark.long
def test_tables_are_removed_and_created_again(project):
    project.manage("migrate", "backwave", "zero")
    assert "backwave" not in project.manage("inspectdb")
    assert "Schedule nightly: created" in project.manage("migrate")


@pytest.mark.parametrize(
    ("arguments", "tests"),
    [
        (["--parallel", "2"], 9),
        pytest.param(["notes.serialized"], 2, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_users_tests_pass(project, need_program, arguments, tests):
    if connection.vendor == "mysql" and "--parallel" in arguments:
        need_program("mysqldump")  # Django copies test databases with it.
    assert f"Ran {tests} tests" in project.manage("test", "--no-input", *arguments)


@pytest.mark.long
def test_users_tests_pass_on_a_kept_database(project):
    if connection.vendor == "sqlite":
        project.append("site_/settings.py", "DATABASES['default']['TEST'] = {'NAME': 'kept.db'}")
    for _ in range(2):
        assert "Ran 9 tests" in project.manage("test", "--keepdb")
    project.manage("test", "--no-input", "notes.tests.RolledBack")  # this removes the database


@pytest.mark.parametrize("option", ["-n2", "--no-migrations"])
@pytest.mark.long
def test_users_tests_pass_with_pytest(project, option):
    command = ("-m", "pytest", "--ds=site_.settings", "notes/with_pytest.py", option)
    command += ("--basetemp=temporary",)
    assert "4 passed" in run(project.python, *command, cwd=project.place)
