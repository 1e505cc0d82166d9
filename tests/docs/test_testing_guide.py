"""The code of the guide to testing runs, in a project of its own."""

import os
import sys

import django
import pytest

from tests.docs.test_tutorial import FENCE, ROOT, run, write

SETTINGS = """# settings.py
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django", "notes"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
TASKS = {"default": {"BACKEND": "backwave_django.tasks.BackwaveBackend"}}
"""


@pytest.mark.slow
def test_each_test_of_the_guide_passes(tmp_path):
    page = (ROOT / "docs/how-to/write/test-jobs.md").read_text()
    if django.VERSION < (6, 0):
        page = page.replace("django.tasks", "django_tasks")
    (tmp_path / "notes").mkdir()
    for block in (SETTINGS, "# notes/__init__.py", *(code for _, code in FENCE.findall(page))):
        write(block, tmp_path)
    command = f"{sys.executable} -m pytest --ds settings"
    assert "4 passed" in run(command, place=tmp_path, environ=os.environ)
