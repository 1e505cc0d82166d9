import os
import subprocess
import sys
from smtplib import SMTPServerDisconnected

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.release.docs.pages import MANAGE

SETTINGS = """
SECRET_KEY = "for tests"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django"]
BACKWAVE = {}
"""


@pytest.fixture
def failed_mail(project, db):
    """Two dead-lettered jobs of the type ``mail.send``."""

    @backwave.job("mail.send", retry=backwave.Retry(1), about=lambda: "shop.customer:42")
    def send() -> None:
        raise SMTPServerDisconnected

    with Harness(raises=False) as harness:
        handles = [send.enqueue(), send.enqueue()]
        harness.run_until_idle()
        yield handles


@pytest.fixture
def site(tmp_path):
    """Return a function that runs a line of ``manage.py`` in a process, with the given settings."""

    def run(line: str, *more: str, settings: str, **environ: str) -> str:
        (tmp_path / "site_settings.py").write_text(SETTINGS + settings)
        done = subprocess.run(
            [sys.executable, "-B", "-m", "django", *line.removeprefix(MANAGE).split(), *more],
            env={**os.environ, "DJANGO_SETTINGS_MODULE": "site_settings", **environ},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    return run
