"""A new project follows the checklist, with its settings file, on PostgreSQL."""

import os
import re
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.mail.conftest import FakeSmtpServer, running_smtp_server
from tests.release.docs.pages import Guide, assert_shows
from tests.release.processes.processes import ProcessRunner
from tests.support.shell import run, write

GUIDE = Guide("operate/production.md")
CHECK_HEALTH = """
from django.test import Client

print(Client(SERVER_NAME="shop.example.com").get("/backwave/health").status_code)
"""
JOBS = """# orders/jobs.py
import backwave_django as backwave

@backwave.schedule("0 2 * * *")
@backwave.job
def send_invoices(): ...
"""
ENQUEUE_JOB = "from orders.jobs import send_invoices; send_invoices.enqueue()"
TASKS = """# orders/tasks.py
from django.tasks import task
import backwave_django as backwave

@task
def refund():
    raise backwave.GiveUp("declined")
"""
ENQUEUE_TASKS = "from orders.tasks import refund; [refund.enqueue() for _ in range(20)]"
#: Runs the checks of three minutes without waiting for them.
CHECK_FOR_ALERTS = """
from backwave_django import alerting, models

for _ in range(3):
    models.Notice.objects.update(next_check_at=None)
    alerting.check_and_send_alerts()
"""


@pytest.fixture
def mail():
    with running_smtp_server(FakeSmtpServer()) as server:
        yield server


@pytest.mark.database("postgresql")
def test_new_project_deploys(postgres_server, tmp_path, mail):
    environ = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}

    def shell(line):
        return run(line, place=tmp_path, environ=environ)

    shell("python -m django startproject shop . && python -m django startapp orders")
    code = (GUIDE.block("views.health"), JOBS, TASKS)
    for block in (GUIDE.block("import environ"), *code):
        write(block, tmp_path)
    values = GUIDE.block("SECRET_KEY", "ini")
    values = re.sub(r"postgres://.*", postgres_server.create_database("production"), values)
    values = re.sub(r"smtp\+tls://.*", f"smtp://127.0.0.1:{mail.port}", values)
    (tmp_path / ".env").write_text(values)
    warnings = re.findall(r"\((\w+\.\w+)\)", shell(GUIDE.command("check --deploy").line))
    assert warnings == ["security.W004", "security.W008"]  # HSTS and redirects
    assert "can run" in shell(GUIDE.command("backwave_preflight").line)
    shell(GUIDE.command("migrate").line)
    shell(GUIDE.command("sendtestemail").line)
    assert shell(f"python manage.py shell -v0 -c '{CHECK_HEALTH}'").splitlines()[0] == "503"
    shell(f"python manage.py shell -v0 -c '{ENQUEUE_JOB}'")
    assert mail.recipients == [["ada@example.com", "grace@example.com"]]
    # Unlike a server with the default settings, that of the tests trades durability for speed.
    silence = 'SILENCED_SYSTEM_CHECKS = ["backwave.W090", "backwave.W091"]'
    write(f"# shop/settings.py: add\n{silence}", tmp_path)
    doctor = GUIDE.command("backwave_doctor")
    with closing(ProcessRunner(environ=environ, directory=tmp_path)) as runner:
        worker = runner.start(sys.executable, str(tmp_path / "manage.py"), "runpumps")
        runner.until(lambda: "(orders.send_invoices) succeeded" in worker.log)
        assert shell(f"python manage.py shell -v0 -c '{CHECK_HEALTH}'").strip() == "200"
        assert_shows(doctor.shown, shell(doctor.line))
        shell(f"python manage.py shell -v0 -c '{ENQUEUE_TASKS}'")
        runner.until(lambda: worker.log.count("state=FAILED") == 20)
        shell(f"python manage.py shell -v0 -c '{CHECK_FOR_ALERTS}'")
        assert [message["Subject"] for message in mail.accepted[1:]] == [
            "[production] Background jobs: 1 new problem (orders.tasks.refund)"
        ]
        assert "[None]" not in worker.log
