"""Each public function and class has an example in its docstring, and the example is right."""

import doctest
import enum
import inspect
import re
from importlib import import_module

import pytest
from django.db import models

from backwave_django import JobType, job
from backwave_django.jobs.declare.options import OPTIONS
from backwave_django.jobs.enqueue.options import OptionValues
from backwave_django.testing import Harness
from tests.release.docs.pages import FENCE
from tests.release.formats.project.keeper.surface import MODULES, defined_in
from tests.support.paths import ROOT

#: Only Django or pytest calls these. The guides that name them have tests.
CALLED_BY_OTHERS = {"BackwaveConfig", "backwave_harness", "current_schema", "in_schema"}


def public():
    found = {}
    for suffix, names in MODULES.items():
        module = import_module(f"backwave_django{suffix}")
        for name in names or vars(module).get("__all__") or defined_in(module):
            found.setdefault(getattr(module, name), f"{suffix}.{name}".lstrip("."))
    return {name: value for value, name in found.items()}


def needs_example(value):
    """The models are all read like ``Job``, and the pages are all registered by ``register``."""
    is_model = inspect.isclass(value) and issubclass(value, models.Model)
    if isinstance(value, enum.Enum):
        return True
    name = value.__name__
    return name == "Job" or not (is_model or name.endswith("Admin") or name in CALLED_BY_OTHERS)


class Checker(doctest.OutputChecker):
    def check_output(self, want, got, optionflags):
        """Compare, but let an example leave out the module of an exception."""
        return super().check_output(want, re.sub(r"^backwave_django[\w.]*\.", "", got), optionflags)


@pytest.fixture
def names(project, db):
    """What the API page says that its examples assume."""
    prelude = FENCE.search((ROOT / "docs/reference/api.md").read_text())[3]
    with Harness(raises=False) as harness:
        yield vars(project.run(prelude, harness=harness))


EXAMPLES = {name: value for name, value in public().items() if needs_example(value)}


@pytest.mark.parametrize("name", EXAMPLES)
def test_example(request, project, db, name):
    # This example opens a harness itself.
    names = {} if name == "testing.Harness" else request.getfixturevalue("names")
    text = inspect.cleandoc(EXAMPLES[name].__doc__)
    example = doctest.DocTestParser().get_doctest(
        text, {"__name__": "shell"} | names, name, None, 0
    )
    runner = doctest.DocTestRunner(
        Checker(), verbose=False, optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
    )
    report = []
    failed, attempted = runner.run(example, out=report.append)
    assert attempted, "add an example to the docstring"
    assert not failed, "".join(report)


def test_job_explains_each_option():
    assert [name for name in OPTIONS if f"``{name}" not in job.__doc__] == []


def test_options_explains_each_option():
    text = JobType.options.__doc__
    assert [name for name in OptionValues.__annotations__ if f"``{name}" not in text] == []
