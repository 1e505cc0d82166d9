"""Wagtail: a site from ``wagtail start`` runs its tasks, and Wagtail's own tests notice nothing."""

import re
import shutil

import pytest

from tests.release.docs.pages import Guide
from tests.release.projects.projects import Project, create_environment, run

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.database("sqlite")]

WAGTAIL = "wagtail==8.1.*"
SETTINGS = """
INSTALLED_APPS += ["backwave_django", "django_tasks"]
TASKS = {"default": {"BACKEND": "backwave_django.tasks.BackwaveBackend"}}
DATABASES["default"]["OPTIONS"] = {
    "transaction_mode": "IMMEDIATE",
    "timeout": 20,
    "init_command": "PRAGMA journal_mode=WAL;",
}
"""
GUIDE = Guide("../reference/settings.md")
DELETE_AN_IMAGE = """
from wagtail.images.models import Image
Image.objects.create(title="Heron", file="heron.png", width=1, height=1).delete()
"""
PUBLISH = """
from home.models import HomePage
page = HomePage.objects.get().add_child(instance=HomePage(title="Migrating herons", live=False))
page.save_revision().publish()
"""
SEARCH = """
from django.test import Client
print("Migrating herons" in Client().get("/search/", {"query": "herons"}).text)
"""
#: Those that use tasks, management commands, permissions, all models, or TransactionTestCase.
LABELS = (
    "wagtail.tests.test_management_commands",
    "wagtail.tests.test_reference_index",
    "wagtail.images.tests.test_signal_handlers",
    "wagtail.documents.tests.test_models",
    "wagtail.users.tests.test_admin_views.TestGroupCreateView",
)
SUITE_SETTINGS = """
from wagtail.test.settings import *
DATABASES["default"].update(NAME="{name}.db", TEST={{"NAME": "{name}.db"}})
STATIC_ROOT, MEDIA_ROOT = "static", "media"
"""
#: The migrations of Wagtail's test apps take minutes. So only its real apps are migrated.
WITHOUT_TEST_APPS = """
INSTALLED_APPS = [app for app in INSTALLED_APPS if ".test." not in app or "customuser" in app]
"""
WITHOUT_MIGRATIONS = """
class MigrationModules(dict):
    def __contains__(self, label): return label != "backwave"
    def __missing__(self, label): return None
MIGRATION_MODULES = MigrationModules()
"""


@pytest.fixture(scope="module")
def python(wheel, tmp_path_factory):
    for_its_tests = ("jinja2", "freezegun", "responses")
    return create_environment(tmp_path_factory.mktemp("venv"), str(wheel), WAGTAIL, *for_its_tests)


def test_published_page_is_found_once_the_pumps_have_run(python, tmp_path):
    run(python.with_name("wagtail"), "start", "site_", ".", cwd=tmp_path)
    site = Project(python, tmp_path)
    site.append("site_/settings/base.py", SETTINGS)
    site.append("site_/settings/base.py", "BACKWAVE = {}\n" + GUIDE.block("JOB_OPTIONS"))
    assert "backwave.W020" not in site.manage("check", "--fail-level=WARNING", "--tag=backwave")
    site.manage("migrate")
    site.shell(PUBLISH)
    assert site.shell(SEARCH) == "False"
    site.manage("runpumps", "--drain")
    assert site.shell(SEARCH) == "True"
    assert site.shell("print(*{job.state for job in Job.objects.all()})") == "succeeded"
    site.shell(DELETE_AN_IMAGE)
    site.manage("runpumps", "--drain")
    ends = site.shell("print(*sorted({f'{job.state}:{job.run}' for job in Job.objects.all()}))")
    assert ends == "dead_lettered:1 succeeded:1"
    assert "\nOK\n" in site.manage("test")


def test_wagtails_own_tests_end_the_same_with_backwave_installed(python, tmp_path):
    def django(settings, *arguments):
        return run(python, "-m", "django", *arguments, "--settings", settings, cwd=tmp_path)

    def counts(name):
        shutil.copy(tmp_path / "migrated.db", tmp_path / f"{name}.db")
        return re.search(r"Ran (\d+) tests .*\n\n(OK.*)", django(name, "test", "--keepdb", *LABELS))

    for name, more in {
        "migrated": WITHOUT_TEST_APPS,
        "alone": WITHOUT_MIGRATIONS,
        "beside": WITHOUT_MIGRATIONS + "INSTALLED_APPS += ['backwave_django']",
    }.items():
        (tmp_path / f"{name}.py").write_text(SUITE_SETTINGS.format(name=name) + more)
    django("migrated", "migrate", "--skip-checks")
    alone, beside = counts("alone"), counts("beside")
    print(f"alone: {alone.groups()}, beside Backwave: {beside.groups()}")  # noqa: T201 - with -s
    assert beside.groups() == alone.groups()
    assert int(alone[1]) > 100
