"""Query caches: a check says when they cover Backwave's tables, and its hint ends the warning."""

import pytest

from tests.release.projects.projects import Project, create_environment, run

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.database("sqlite")]

EVERYTHING = 'CACHEOPS = {"*.*": {"ops": "all", "timeout": 60}}'


@pytest.fixture(scope="module")
def python(wheel, tmp_path_factory):
    caches = ("django-cachalot==2.9.*", "django-cacheops==7.2.*")
    return create_environment(tmp_path_factory.mktemp("venv"), str(wheel), *caches)


@pytest.mark.parametrize(
    ("app", "wrong", "right"),
    [
        (
            "cachalot",
            'CACHALOT_UNCACHABLE_APPS = ["backwave_django"]',
            'CACHALOT_UNCACHABLE_APPS = ["backwave"]',
        ),
        ("cacheops", EVERYTHING, 'CACHEOPS["backwave.*"] = None'),
    ],
)
def test_check_warns_until_the_tables_are_left_out(python, tmp_path, app, wrong, right):
    run(python, "-m", "django", "startproject", "site_", ".", cwd=tmp_path)
    site = Project(python, tmp_path)
    site.append("site_/settings.py", f'INSTALLED_APPS += ["{app}", "backwave_django"]\n{wrong}')
    ask = "from django.core import checks; print([each.id for each in checks.run_checks()])"
    assert "backwave.W061" in site.shell(ask)
    site.append("site_/settings.py", right)
    assert "backwave.W061" not in site.shell(ask)
