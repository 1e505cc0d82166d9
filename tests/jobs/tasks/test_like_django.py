"""Generated tasks get and return the same here as on Django's ``ImmediateBackend``.

Values pass through JSON on both sides, as in django-tasks-db.
"""

import json
from contextlib import suppress
from functools import cache
from importlib import import_module

import pytest
from django.tasks import task
from django.tasks.base import Task
from django.utils.json import normalize_json
from hypothesis import given, seed, settings

import backwave_django as backwave
from tests.support.scale import SCALE
from tests.support.tasks import strategies

COUNT = 250 * SCALE
ONCE = backwave.Retry(max_attempts=1)
IMMEDIATE = import_module(Task.__module__.replace(".base", ".backends.immediate")).ImmediateBackend

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::hypothesis.errors.HypothesisWarning"),
]


@cache
def all_cases():
    found = []

    @seed(COUNT)
    @settings(max_examples=COUNT, database=None)
    @given(strategies.cases())
    def collect(case):
        found.append(case)

    collect()
    return found


@pytest.fixture(autouse=True)
def _nothing_heard():
    strategies.heard.clear()


def stored(value):
    return json.loads(json.dumps(normalize_json(value)))


def as_task(case, name):
    function = backwave.job_options(retry=ONCE)(case.function(name))
    return task(takes_context=case.takes_context)(function)


def view(result, name, read=lambda value: value):
    """Return a text, because ``1 == True == Rank.FIRST``, and equal dicts may differ in order."""
    errors = [error.exception_class_path for error in result.errors]
    returned = None if errors else read(result.return_value)
    heard = strategies.heard.pop(name, [])
    return repr((str(result.status), errors, returned, result.args, result.kwargs, heard))


def test_tasks_do_what_they_do_on_djangos_backend(run):
    compared = []
    for number, case in enumerate(all_cases()):
        name = f"task_{number}"
        made = as_task(case, name)
        theirs = IMMEDIATE("default", {}).enqueue(made, stored(case.args), stored(case.kwargs))
        expected = view(theirs, name, stored)
        try:
            compared.append((case, name, expected, made.enqueue(*case.args, **case.kwargs)))
        except backwave.WrongArguments:
            assert theirs.errors[0].exception_class is TypeError, case
    run()
    for case, name, expected, result in compared:
        result.refresh()
        found = view(result.task.get_result(result.id), name)
        assert found == expected, case
    succeeded = sum(result.status == "SUCCESSFUL" for *_, result in compared)
    assert succeeded > COUNT / 2


def test_jobs_are_called_as_their_callers_call_them(run):
    compared = []
    for number, case in enumerate(all_cases()):
        if case.takes_context or case.is_async:
            continue
        name, args, kwargs = f"job_{number}", stored(case.args), stored(case.kwargs)
        function = case.function(name)
        with suppress(TypeError):
            function(*args, **kwargs)
            expected = repr(strategies.heard.pop(name))
            made = backwave.job(f"generated.{name}", retry=ONCE)(function)
            compared.append((case, name, expected, made, args, kwargs))
    for *_, made, args, kwargs in compared:
        made.enqueue(*args, **kwargs)
    run()
    for case, name, expected, *_ in compared:
        assert repr(strategies.heard[name]) == expected, case
    assert len(compared) > COUNT / 8
