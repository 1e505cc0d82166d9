"""Finding jobs in the modules of apps, in processes whose settings a test writes."""

import os
import subprocess
import sys
import textwrap
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.slow


SETTINGS = """
SECRET_KEY = "x"
USE_TZ = True
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = [{apps}]
{more}
"""

JOBS = """
import backwave_django as backwave

@backwave.job
def refund(order_id: int) -> None:
    "Bare."
"""

TASK = """
from django.tasks import task

@task
def refund(order_id): ...
"""

CELERY_TASKS = """
from celery import shared_task
"""

# Where it is installed, for the benchmarks, it cannot be found either.
WITHOUT_CELERY = """
import sys
from importlib.machinery import PathFinder

class Without(PathFinder):
    @classmethod
    def find_spec(cls, name, path=None, target=None):
        if name == "celery":
            raise ModuleNotFoundError("No module named 'celery'", name=name)

sys.meta_path.insert(0, Without)
"""

FRAMEWORKS = """
import sys
print([name for name in sys.modules if name in ("django.tasks", "django_tasks")])
"""

LIST_JOBS = """
import django
django.setup()
from backwave_django.jobs.declare.registry import registry
print(*(name for name, version in registry.payload_versions()))
"""


@pytest.fixture
def project(tmp_path):
    """Write apps and settings, run ``manage.py check`` or a script on them."""

    def make(apps, *, installed=None, more=""):
        for app, modules in apps.items():
            (tmp_path / app).mkdir()
            (tmp_path / app / "__init__.py").touch()
            for module, code in modules.items():
                (tmp_path / app / f"{module}.py").write_text(
                    textwrap.dedent(code), encoding="utf-8"
                )
        listed = ["backwave_django", *(installed or apps)]
        (tmp_path / "chosen_settings.py").write_text(
            SETTINGS.format(apps=", ".join(map(repr, listed)), more=more), encoding="utf-8"
        )
        return lambda *arguments: run(tmp_path, *arguments)

    return make


def run(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env={
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "chosen_settings",
            "PYTHONPATH": f"{directory}:{ROOT}",
        },
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )


def test_jobs_modules_are_found_and_apps_without_one_passed_over(project):
    python = project({"orders": {"jobs": JOBS}, "plain": {}})
    answer = python("-c", LIST_JOBS)
    assert answer.stdout.split() == ["orders.refund"], answer.stderr


def test_tasks_modules_are_found_too_without_a_task_framework(project):
    python = project({"orders": {"tasks": JOBS}})
    answer = python("-c", LIST_JOBS + FRAMEWORKS)
    assert answer.stdout.split() == ["orders.refund", "[]"], answer.stderr


def test_tasks_for_celery_are_passed_over_where_it_is_not_installed(project):
    apps = {"orders": {"jobs": JOBS}, "packaged": {"tasks": CELERY_TASKS}}
    answer = project(apps)("-c", WITHOUT_CELERY + LIST_JOBS)
    assert answer.stdout.split() == ["orders.refund"], answer.stderr


def test_a_task_in_another_module_is_found_by_its_path(project):
    python = project(
        {"orders": {"services": TASK}},
        more='TASKS = {"default": {"BACKEND": "backwave_django.tasks.BackwaveBackend"}}',
    )
    answer = python("-c", LIST_JOBS + "print(registry.find('orders.services.refund').wire_name)")
    assert answer.stdout.split() == ["orders.services.refund"], answer.stderr


def test_without_our_backend_no_name_of_a_job_is_imported(project):
    python = project({"orders": {"services": TASK}})
    answer = python("-c", LIST_JOBS + "print(registry.find('orders.services.refund'))")
    assert answer.stdout.split() == ["None"], answer.stderr


def test_a_name_derived_before_the_apps_are_ready_has_the_apps_own_label(project):
    python = project(
        {
            "orders": {
                "jobs": JOBS,
                "apps": """
                    from django.apps import AppConfig
                    import orders.jobs

                    class Orders(AppConfig):
                        name = "orders"
                        label = "shop_orders"
                """,
            }
        },
        installed=["orders.apps.Orders"],
    )
    answer = python("-c", LIST_JOBS)
    assert answer.stdout.split() == ["shop_orders.refund"], answer.stderr


@pytest.mark.parametrize(
    ("modules", "trace"),
    [
        ({"jobs": "import nosuchmodule"}, "No module named 'nosuchmodule'"),
        ({"jobs": "raise RuntimeError('no jobs today')"}, "RuntimeError: no jobs today"),
        (
            {
                "jobs": "from orders.models import Order\nCOUNT = 3",
                "models": "from orders.jobs import COUNT\nclass Order: pass",
            },
            "partially initialized module",
        ),
        (
            {
                "jobs": JOBS
                + JOBS.replace("def refund", "def other").replace(
                    "@backwave.job", "@backwave.job('orders.refund')"
                )
            },
            "job name 'orders.refund' is declared by orders.jobs.refund",
        ),
    ],
)
def test_error_in_a_jobs_module_ends_the_process_with_the_traceback(project, modules, trace):
    answer = project({"orders": modules})("-m", "django", "check")
    assert answer.returncode != 0
    assert "Traceback" in answer.stderr
    assert trace in answer.stderr


def test_a_late_name_that_cannot_be_derived_ends_the_process_too(project):
    python = project(
        {
            "orders": {
                "apps": """
                    from django.apps import AppConfig
                    import outside

                    class Orders(AppConfig):
                        name = "orders"
                """,
            },
            "outside": {"__init__": JOBS},
        },
        installed=["orders.apps.Orders"],
    )
    answer = python("-m", "django", "check")
    assert answer.returncode != 0
    assert "outside.refund is not in an installed app" in answer.stderr


AUTH = 'INSTALLED_APPS += ["django.contrib.auth", "django.contrib.contenttypes"]'


def write_modules(folder, **sources):
    folder.mkdir()
    for name, source in sources.items():
        (folder / f"{name}.py").write_text(source, encoding="utf-8")


def test_lazily_imported_jobs_are_found_and_other_modules_stay_unloaded(project, tmp_path):
    modules = {"services": JOBS.replace("refund", "ship"), "heavy": "raise RuntimeError"}
    python = project({"orders": modules})
    init = "lazy from .billing import refund\nlazy from orders import heavy, services"
    write_modules(tmp_path / "orders" / "jobs", __init__=init, billing=JOBS)
    answer = python("-c", LIST_JOBS)
    assert sorted(answer.stdout.split()) == ["orders.refund", "orders.ship"], answer.stderr


def test_lazily_imported_job_is_not_replaced_by_its_module(project, tmp_path):
    python = project({"orders": {}})
    init = (
        "lazy from .charge import charge\nlazy from .refund import refund\nlazy from . import ship"
    )
    modules = {name: JOBS.replace("refund", name) for name in ("charge", "refund", "ship")}
    modules["charge"] += "from orders.jobs.refund import refund"
    write_modules(tmp_path / "orders" / "jobs", __init__=init, **modules)
    script = """
import django
django.setup()
from orders.jobs import charge, refund, ship
print(charge.wire_name, refund.wire_name, ship.ship.wire_name)
"""
    answer = python("-c", script)
    assert answer.stdout.split() == ["orders.charge", "orders.refund", "orders.ship"], answer.stderr


def test_declaring_a_job_loads_no_name_in_its_annotations(project):
    jobs = """
    import functools
    import backwave_django as backwave
    lazy from orders.reports import Report

    def logged(function):
        return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))

    def key(report: Report): ...

    @backwave.job(unique=key, if_duplicate="allow")
    @logged
    def render(report: Report) -> list[Report]: ...

    @backwave.job
    class Send:
        def __init__(self, report: Report): ...
        def run(self, report: Report): ...
    """
    python = project({"orders": {"jobs": jobs, "reports": "print('loaded')\nclass Report: ..."}})
    answer = python("-c", LIST_JOBS)
    assert (answer.returncode, "loaded" in answer.stdout) == (0, False), answer.stderr


def test_moved_class_is_found_through_the_import_in_its_old_module(project):
    modules = {
        "new": "import enum\nclass Mode(enum.Enum): FAST = 1",
        "eager": "from orders.new import (\n    Mode,\n)",
        "late": "lazy from orders.new import Mode",
    }
    script = """
from backwave_django.jobs.payload.values import decode_value
for old in ("eager", "late"):
    text = '{"$object":{"class": "orders.%s:Mode", "member": "FAST", "value": 1}}' % old
    print(decode_value(text, wire_name=None, where="output"))
"""
    answer = project({"orders": modules})("-c", LIST_JOBS + script)
    assert answer.stdout.split() == ["Mode.FAST"] * 2, answer.stderr


def test_tables_checks_and_jobs_are_the_same_if_all_imports_are_lazy(project):
    python = project({"orders": {"jobs": "from orders import billing", "billing": JOBS}})
    script = """
from django.apps import apps
from django.core.checks.registry import registry as checks
print(sorted(model.__name__ for model in apps.get_app_config("backwave").get_models()))
print(sum(check.__module__.startswith("backwave") for check in checks.get_checks(True)))
"""
    eager = python("-c", LIST_JOBS + script)
    lazy = python("-X", "lazy_imports=all", "-c", LIST_JOBS + script)
    assert "orders.refund" in eager.stdout
    assert lazy.stdout == eager.stdout, lazy.stderr


def test_tasks_may_be_a_frozendict(project):
    backend = 'frozendict(BACKEND="backwave_django.tasks.BackwaveBackend")'
    python = project({"orders": {"services": TASK}}, more=f"TASKS = frozendict(default={backend})")
    answer = python("-c", LIST_JOBS + "print(registry.find('orders.services.refund').wire_name)")
    assert answer.stdout.split() == ["orders.services.refund"], answer.stderr


def test_checks_pass_without_mail_settings_if_warnings_are_errors(project):
    python = project({"orders": {"jobs": JOBS}}, more=AUTH)
    answer = python("-W", "error", "-m", "django", "check")
    assert answer.returncode == 0, answer.stderr


def test_foreign_key_that_the_database_clears_gets_no_warning(project):
    models = """
    from django.db import models

    class Export(models.Model):
        job = models.ForeignKey("backwave.Job", models.DB_CASCADE)

    class Report(models.Model):
        job = models.ForeignKey("backwave.Job", models.CASCADE)
    """
    answer = project({"orders": {"models": models}})("-m", "django", "check")
    assert "orders.Report.job: (backwave.W081)" in answer.stderr
    assert "orders.Export.job: (backwave.W081)" not in answer.stderr


@pytest.fixture
def temporary():
    """A folder for sockets, whose paths may have only 107 bytes. ``tmp_path`` can be too long."""
    with TemporaryDirectory() as folder:
        yield Path(folder)


def test_job_uses_a_process_pool_and_leaves_no_folder(project, temporary):
    jobs = """
    import multiprocessing
    from concurrent.futures import ProcessPoolExecutor
    import django
    import backwave_django as backwave
    from django.contrib.contenttypes.models import ContentType

    def square(number):
        return number * number

    @backwave.job(own_process=True)
    def add_squares():
        with ProcessPoolExecutor(1, initializer=django.setup) as executor:
            return sum(executor.map(square, [3, 4]))
    """
    more = f"""
import os
os.environ["TMPDIR"] = {str(temporary)!r}
DATABASES["default"]["NAME"] = "jobs.sqlite3"
{AUTH}
"""
    python = project({"orders": {"jobs": jobs}}, more=more)
    python("-m", "django", "migrate")
    script = "from orders.jobs import add_squares; print(add_squares.enqueue().id)"
    job_id = python("-c", LIST_JOBS + script).stdout.split()[-1]
    worker = python("-m", "django", "runpumps", "--drain")
    script = f"import backwave_django; print(backwave_django.JobHandle({job_id!r}).wait(1).output)"
    assert python("-c", LIST_JOBS + script).stdout.split()[-1] == "25", worker.stderr
    assert not list(temporary.glob("pymp-*"))
