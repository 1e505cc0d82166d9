"""A new project follows the checklist, with its settings file, on PostgreSQL."""

import os
import re
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.mail.conftest import FakeSmtpServer, running_smtp_server
from tests.system.docs.pages import Guide, assert_shows
from tests.system.docs.test_tutorial import run, write
from tests.system.processes.processes import ProcessRunner

GUIDE = Guide("operate/production.md")
TRY_OUT = """
from django.test import Client
from orders.jobs import send_invoices

print(Client(SERVER_NAME="shop.example.com").get("/backwave/health").status_code)
send_invoices.enqueue()
"""


@pytest.mark.ci
@pytest.mark.vendor("postgresql")
def test_new_project_deploys(postgres_server, tmp_path):
    environ = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}

    def shell(line):
        return run(line, place=tmp_path, environ=environ)

    shell("python -m django startproject shop . && python -m django startapp orders")
    code = (GUIDE.block("views.health"), GUIDE.block("send_invoices"))
    for block in (GUIDE.block("import environ"), GUIDE.block("django.VERSION"), *code):
        write(block, tmp_path)
    with running_smtp_server(FakeSmtpServer()) as mail:
        values = GUIDE.block("SECRET_KEY", "ini")
        values = re.sub(r"postgres://.*", postgres_server.create_database("production"), values)
        values = re.sub(r"smtp\+tls://.*", f"smtp://127.0.0.1:{mail.port}", values)
        (tmp_path / ".env").write_text(values)
        warnings = re.findall(r"\((\w+\.\w+)\)", shell(GUIDE.command("check --deploy").line))
        assert warnings == ["security.W004", "security.W008"]  # HSTS and redirects
        assert "can run" in shell(GUIDE.command("backwave_preflight").line)
        shell(GUIDE.command("migrate").line)
        shell(GUIDE.command("sendtestemail").line)
        assert shell(f"python manage.py shell -v0 -c '{TRY_OUT}'").strip() == "200"
    assert mail.recipients == [["ada@example.com", "grace@example.com"]]
    # Unlike a server with the default settings, that of the tests trades durability for speed.
    silence = 'SILENCED_SYSTEM_CHECKS = ["backwave.W090", "backwave.W091"]'
    write(f"# shop/settings.py: add\n{silence}", tmp_path)
    doctor = GUIDE.command("backwave_doctor")
    with closing(ProcessRunner(environ=environ, directory=tmp_path)) as runner:
        worker = runner.start(sys.executable, str(tmp_path / "manage.py"), "runpumps")
        runner.until(lambda: "(orders.send_invoices) succeeded" in worker.log)
        assert_shows(doctor.shown, shell(doctor.line))
