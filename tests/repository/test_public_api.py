"""What ``import backwave_django`` gives, and what it must not do."""

import json
import subprocess
import sys
from inspect import isclass, isfunction, isroutine, signature

import pytest

import backwave_django as backwave


def in_a_fresh_process(code: str) -> object:
    answer = subprocess.run(
        [sys.executable, "-c", f"import json\n{code}\nprint(json.dumps(answer))"],
        check=True,
        capture_output=True,
        text=True,
        env={"PATH": ""},
    )
    return json.loads(answer.stdout)


@pytest.mark.parametrize("name", backwave.__all__)
def test_public_names_carry_docstrings(name):
    documented = getattr(backwave, name)
    assert documented.__doc__
    if isinstance(documented, type) and documented.__module__.startswith("backwave_django.jobs"):
        undocumented = [
            member
            for member, value in vars(documented).items()
            if not member.startswith("_")
            and (isroutine(value) or isinstance(value, property))
            and not value.__doc__
        ]
        assert undocumented == []


def test_importing_the_package_needs_no_settings_and_imports_no_models():
    loaded = in_a_fresh_process(
        "import sys, backwave_django\n"
        "answer = sorted(name for name in sys.modules if name.startswith('backwave_django'))"
    )
    assert isinstance(loaded, list)
    packages = {name.split(".")[1] for name in loaded if "." in name}
    assert packages == {"api_suggestions", "conf", "core", "jobs", "logs", "telemetry"}


def test_a_project_without_services_and_traces_does_not_pay_for_them():
    loaded = in_a_fresh_process(
        "import sys, django\n"
        "from django.conf import settings\n"
        "settings.configure(\n"
        "    INSTALLED_APPS=['django.contrib.auth', 'django.contrib.contenttypes',"
        " 'backwave_django'],\n"
        "    DATABASES={'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': ':memory:'}},\n"
        ")\n"
        "django.setup()\n"
        "import backwave_django.pumps.node.node\n"
        "answer = sorted({'svcs', 'opentelemetry'} & set(sys.modules))"
    )
    assert loaded == []


def test_declaring_and_calling_need_no_settings():
    answer = in_a_fresh_process(
        "import backwave_django as backwave\n"
        "@backwave.job\n"
        "def double(number: int) -> int:\n"
        "    return number * 2\n"
        "answer = double(21)"
    )
    assert answer == 42


def test_enqueueing_before_django_is_ready_says_what_is_missing():
    problem = in_a_fresh_process(
        "import backwave_django as backwave\n"
        "@backwave.job('x.double')\n"
        "def double(number: int) -> int:\n"
        "    return number * 2\n"
        "try:\n"
        "    double.enqueue(21)\n"
        "except Exception as error:\n"
        "    answer = f'{type(error).__name__}: {error}'"
    )
    assert "AppRegistryNotReady" in str(problem)
    assert "django.setup()" in str(problem)


def test_signatures_of_public_functions_can_be_inspected():
    """``help()`` and editors evaluate their annotations."""
    public = [getattr(backwave, name) for name in backwave.__all__]
    public += [getattr(backwave.operations, name) for name in backwave.operations.__all__]
    classes = filter(isclass, public)
    methods = [method for each in classes for method in vars(each).values()]
    signatures = [signature(f) for f in (*public, *methods) if isfunction(f)]
    assert len(signatures) > 100
