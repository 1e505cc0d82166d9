"""Each install line of the docs gives what its section needs, with only the extras that it names.

The extras that take long to install are in long tests, which need MariaDB and its driver.
"""

import ast
import re
import shlex
import sys

import environ
import pytest
from django.core.management import call_command

from tests.release.projects.projects import Project, run
from tests.support.databases import database_server
from tests.support.paths import ROOT

pytestmark = [pytest.mark.database("sqlite"), pytest.mark.timeout(900)]

#: Each needs a compiler or a library of the system, or brings very many packages.
LONG = re.compile(r"mysql|psycopg|bench|dev|demo|docs|test|otel")
OURS = re.compile(r"(?:\.|backwave-django|\$BACKWAVE_CHECKOUT)(\[.*\])?")
#: A command, or the two short forms of the prose.
LINE = re.compile(
    r"pip install ((?:[^`&#\n.]|\.(?! [A-Z]|$))+)|`('\.\[\w+\]')`|[Ii]nstall the `(\w+)` extra",
    flags=re.MULTILINE,
)
CELERY_APP = """
from celery import Celery

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""


def lines():
    """Yield the page, the section and pip's arguments of each line that installs Backwave."""
    for path in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]:
        seen = set()
        for section in re.split(r"^## ", path.read_text(), flags=re.MULTILINE):
            for command, short, extra in LINE.findall(section):
                words = shlex.split(command or short or f".[{extra}]")
                if any(map(OURS.fullmatch, words)) and (line := " ".join(words)) not in seen:
                    seen.add(line)
                    marks = [pytest.mark.long] if LONG.search(line) else []
                    yield pytest.param(path, section, words, id=f"{path.stem}: {line}", marks=marks)


def code_of(section):
    """Return the settings of a section's first block, and its imports of other packages."""
    blocks = [
        ast.parse(each).body for each in re.findall(r"```python\n(.*?)```", section, re.DOTALL)
    ]
    settings = [ast.unparse(each) for block in blocks[:1] for each in block]
    imports = [ast.unparse(each) for block in blocks for each in block]
    return (
        "\n".join(each for each in settings if re.match(r"[A-Z_]{2,}\b", each)),
        "\n".join(each for each in imports if re.match(r"(import|from) (?!orders)", each)),
    )


@pytest.fixture(scope="module")
def install(tmp_path_factory, wheel):
    """Return a function that leaves only what one line names in an environment."""
    place = tmp_path_factory.mktemp("environment")
    run(sys.executable, "-m", "venv", "--without-pip", place, cwd=ROOT)
    others = {"-e": "-q"}

    def install(words):
        arguments = [
            f"{wheel}{ours[1] or ''}" if (ours := OURS.fullmatch(each)) else others.get(each, each)
            for each in words
        ]
        command = ("uv", "pip", "install", "--exact", "--python", place, *arguments)
        run(sys.executable, "-m", *command, cwd=ROOT)
        return place / "bin" / "python"

    return install


@pytest.fixture(scope="module")
def mariadb():
    """A private server, because the checks of Django ask MySQL for its version."""
    with database_server("mariadb") as server:
        yield environ.Env.db_url_config(server.url)


@pytest.fixture
def database(request, words, tmp_path):
    """The database whose driver a line installs, or ``None`` for SQLite."""
    if "mysql" in str(words):
        return request.getfixturevalue("mariadb")
    unused = {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "HOST": str(tmp_path)}
    return unused if re.search("postgres|psycopg", str(words)) else None


@pytest.mark.parametrize(("page", "section", "words"), list(lines()))
def test_the_line_installs_what_its_section_needs(  # noqa: PLR0917 - fixtures
    install, database, tmp_path, page, section, words
):
    settings, imports = code_of(section)
    project = Project(install(words), tmp_path)
    call_command("startproject", "shop", tmp_path)
    (tmp_path / "notes").mkdir()
    project.append("notes/__init__.py", "")
    project.append("notes/jobs.py", imports)
    if "CELERY_" in settings:
        project.append("shop/__init__.py", CELERY_APP)
    secrets = {"JOB_KEY": f"{'A' * 43}=", "DATABASE_PASSWORD": ""}
    project.append("shop/settings.py", f"import os; os.environ.update({secrets})\nBACKWAVE = {{}}")
    project.append(
        "shop/settings.py",
        f"{settings.replace('[..., ', '[*INSTALLED_APPS, ')}\n"
        'INSTALLED_APPS = list(dict.fromkeys([*INSTALLED_APPS, "backwave_django", "notes"]))',
    )
    if database is not None:
        project.append("shop/settings.py", f'DATABASES["default"] = {database}')
    project.manage("check")


def test_no_line_is_overlooked():
    for path in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]:
        text = path.read_text()
        commands = [shlex.split(found[0]) for found in LINE.findall(text) if found[0]]
        assert len(commands) == text.count("pip install "), path
        for words in commands:
            assert words == ["-U"] or any(map(OURS.fullmatch, words)), (path, words)
