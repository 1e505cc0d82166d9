"""Runs the studio in real processes."""

import os

import pytest

from backwave_django.models import Job

PREFORK = 'CELERY_BROKER_TRANSPORT_OPTIONS = {"pool": "prefork"}\nCELERY_WORKER_CONCURRENCY = 1'


class Studio:
    def __init__(self, runner, home):
        self.runner = runner
        self._settings = home / "studio_settings.py"
        self._settings.write_text("from tests.release.processes.studio.settings import *\n")
        self.environ = {
            "DJANGO_SETTINGS_MODULE": self._settings.stem,
            "PYTHONPATH": os.pathsep.join([str(home), os.environ.get("PYTHONPATH", "")]),
        }

    def configure(self, *lines):
        """Add lines to the settings."""
        self._settings.write_text("\n".join([self._settings.read_text(), *lines]))

    def start(self, *arguments, **options):
        return self.runner.manage(*arguments, environ=self.environ, **options)

    def manage(self, *arguments):
        """Run a command to its end, and return its output."""
        process = self.start(*arguments)
        assert process.wait() == 0, process.log
        return process.log

    def shell(self, code):
        """Run code that can use the modules ``jobs`` and ``tasks``."""
        code = f"from tests.release.processes.studio import jobs, tasks\n{code}"
        return self.manage("shell", "-v0", "-c", code)

    def run_jobs(self, *options, until_logged=""):
        """Run pumps until all jobs have ended, stop them, and return their output."""
        pump = self.start("runpumps", *options)
        self.runner.until(lambda: not Job.objects.filter(terminal_at=None).exists())
        self.runner.until(lambda: until_logged in pump.log)
        if "--drain" not in options:
            pump.terminate()
        assert pump.wait() == 0, pump.log
        return pump.log


@pytest.fixture
def studio(runner, tmp_path):
    return Studio(runner, tmp_path)
