"""The shop with ``SHOP_ADMINS``: mail through jobs and alerts, with real processes."""

import subprocess
import sys
from pathlib import Path

import pytest

from backwave_django.models import Job, Notice

pytestmark = pytest.mark.long


def test_admins_hear_that_mail_waits_and_a_new_pump_sends_it(child_environ):
    def manage(*arguments):
        command = [sys.executable, "-m", "django", *arguments]
        environ = {
            **child_environ,
            "DJANGO_SETTINGS_MODULE": "tests.release.processes.shop_settings",
            "SHOP_ADMINS": "ops@example.com",
        }
        done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
        assert "Traceback" not in done.stderr
        files = Path(environ["SHOP_VAR_DIR"]).glob("mails/*")
        return "".join(path.read_text() for path in files)

    send = "from django.core.mail import send_mail; send_mail('Hi', '', None, ['ada@example.com'])"
    assert manage("shell", "-c", send) == ""
    assert manage("backwave_status", "--notify") == ""
    Notice.objects.filter(cause="").update(next_check_at=Job.objects.get().created_at)
    assert "1 job is due in queue mail" in manage("backwave_status", "--notify")
    assert manage("runpumps", "--drain", "--skip-checks").count("To: ada@example.com") == 1
