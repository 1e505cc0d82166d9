"""The tutorial, followed to the letter: in an empty directory, from a built package."""

import os
import re
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.release.docs.pages import assert_shows
from tests.support.paths import ROOT
from tests.support.shell import run, write

PAGE = ROOT / "docs" / "tutorial" / "first-job.md"
FENCE = re.compile(r"^```(console|python)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
#: These run until somebody stops them.
ENDLESS = re.compile(r"manage\.py (runserver|runpumps$)")


def commands(block: str) -> Iterator[tuple[str, str]]:
    """Return each command of a console block with the output that the page shows."""
    for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        command, _, shown = part.partition("\n")
        if "createsuperuser" in command:
            command += " --noinput"
        yield adapt_to_windows(command) if os.name == "nt" else command, shown


def adapt_to_windows(command: str) -> str:
    return (
        command.replace("python3", f'"{sys.executable}"')
        .replace(". .venv/bin/activate", r".venv\Scripts\activate")
        .replace("$BACKWAVE_CHECKOUT", "%BACKWAVE_CHECKOUT%")
    )


def build(target, folder):
    """Return what ``pip install`` takes: a folder, a wheel, a source archive or a git URL."""
    if target == "checkout":
        return str(ROOT)
    if target == "git":
        if not (ROOT / ".git").exists():
            pytest.skip("this copy of the project is not a git repository")
        return f"git+file://localhost{ROOT}"
    command = [sys.executable, "-m", "hatchling", "build", "--target", target, "-d", str(folder)]
    subprocess.run(command, cwd=ROOT, check=True, timeout=300)
    (built,) = folder.iterdir()
    return str(built)


@pytest.mark.parametrize(
    "target",
    [
        "wheel",
        *(pytest.param(each, marks=pytest.mark.long) for each in ("checkout", "sdist", "git")),
    ],
)
def test_every_command_and_file_of_the_tutorial_works(tmp_path: Path, target: str) -> None:
    place = tmp_path / "project"
    place.mkdir()
    unwanted = {"DATABASE_URL", "DJANGO_SETTINGS_MODULE", "PYTHONPATH", "VIRTUAL_ENV"}
    environ = {key: value for key, value in os.environ.items() if key not in unwanted}
    environ["BACKWAVE_CHECKOUT"] = build(target, tmp_path / "dist")
    environ["PIP_COMPILE"] = "0"  # The tutorial imports only a small part of Django's modules.
    said = []
    for kind, block in FENCE.findall(PAGE.read_text(encoding="utf-8")):
        if kind == "python":
            write(block, place)
            continue
        for command, shown in commands(block):
            if not ENDLESS.search(command):
                said.append(run(command, place=place, environ=environ))
                print(f"$ {command}\n{said[-1]}")  # noqa: T201 - shown with -s
                if shown:
                    assert_shows(shown, said[-1])
    output = "\n".join(said)
    assert "(notes.count_words) succeeded: attempt 1" in output
    assert "Schedule notes.nightly: created" in output
    assert "\n5\n" in output
    assert "(backwave.W" not in output
    (installed,) = place.glob(".venv/[Ll]ib/**/site-packages/backwave_django/cheat-sheet.md")
    assert installed.read_text(encoding="utf-8").startswith("# Cheat sheet")


APPOINTMENTS = """
from django.db import models

class Appointment(models.Model):
    starts_at = models.DateTimeField(db_index=True)
"""
#: The test does not wait a minute for the schedule's next look.
BOOK = """
from django.utils import timezone
from backwave_django import operations
Appointment.objects.create(starts_at=timezone.now() + timezone.timedelta(hours=2))
operations.trigger_schedule('orders.remind', actor='ada')
"""


@pytest.mark.smoke
def test_steps_of_the_readme_give_no_warning_and_keep_info_lines(tmp_path: Path) -> None:
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    use, settings, reminder = re.findall(r"```python\n(.*?)```", readme, re.S)
    jobs = use.partition("with transaction")[0]
    more_jobs = f"from orders.models import Appointment\n{reminder}"
    assert use in (ROOT / "docs" / "index.md").read_text(encoding="utf-8")
    apps = '*INSTALLED_APPS, "orders"'
    environ = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    start = "python -m django startproject shop . && python manage.py startapp orders"
    run(start, place=tmp_path, environ=environ)
    with (tmp_path / "shop" / "settings.py").open("a") as file:
        file.write(settings.replace("...", apps))
    body = 'logging.getLogger(__name__).info("sent %s", order_id)'
    (tmp_path / "orders" / "jobs.py").write_text(
        "import logging\n" + jobs.replace("...", body) + more_jobs, encoding="utf-8"
    )
    (tmp_path / "orders" / "models.py").write_text(APPOINTMENTS, encoding="utf-8")
    *setup, worker = re.findall(r"(?m)^python manage.py (.*)", readme)
    setup = ["makemigrations", *setup, f'shell -c "{BOOK}"']
    steps = (*setup, f"{worker} --drain", "check --deploy --tag backwave")
    said = run(" && ".join(f"python manage.py {e}" for e in steps), place=tmp_path, environ=environ)
    assert "warning" not in said.lower()
    assert "sent 7" not in said
    with closing(sqlite3.connect(tmp_path / "db.sqlite3")) as database:
        jobs = database.execute("SELECT wire_name, state FROM backwave_job").fetchall()
        ((log,),) = database.execute("SELECT log FROM backwave_outcome WHERE log LIKE '%sent%'")
    assert {("orders.send_receipt", "succeeded"), ("orders.remind", "succeeded")} <= set(jobs)
    assert log.endswith("INFO orders.jobs: sent 7")
