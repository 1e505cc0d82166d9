"""Job options as keywords of ``@task``, in each framework that passes them on."""

import pickle
import sys
from datetime import timedelta
from importlib import import_module

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness

FRAMEWORKS = ["django_tasks", "django.tasks"]


@pytest.fixture(params=FRAMEWORKS)
def task(request):
    return import_module(request.param).task


@pytest.fixture
def function(monkeypatch):
    """A function at the top level of this module, which is not a task yet."""

    def sync(customer_id):
        raise OSError

    sync.__qualname__ = "sync"
    monkeypatch.setattr(sys.modules[__name__], "sync", sync, raising=False)
    return sync


def test_max_attempts_and_timeout_apply_to_each_copy_of_the_task(db, task, function, settings):
    settings.BACKWAVE = {"RETRY": {"INITIAL": 3600, "MULTIPLIER": 1, "JITTER": 0}}
    declared = globals()["sync"] = task(max_attempts=3, timeout=60)(function)
    assert backwave.job_of(declared).timeout == timedelta(seconds=60)
    with Harness(raises=False) as harness:
        result = declared.using(priority=5).enqueue(7)
        assert (harness.advance(minutes=59), harness.advance(days=1)) == (1, 2)
    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", 3)
    if "_reconstruct" in dir(declared):  # Only such a framework pickles tasks.
        assert pickle.loads(pickle.dumps(declared)) == declared  # noqa: S301 - our own


def test_keywords_add_to_job_options(db, task, function):
    function = backwave.job_options("keywords.sync", timeout=5)(function)
    declared = task(
        unique=lambda customer_id: f"sync:{customer_id}", if_duplicate="allow_after_failure"
    )(function)
    assert len({declared.enqueue(customer_id).id for customer_id in (1, 1, 2)}) == 2
    job_type = backwave.job_of(declared)
    assert (job_type.wire_name, job_type.timeout) == ("keywords.sync", timedelta(seconds=5))


@pytest.mark.parametrize(
    ("keywords", "message"),
    [
        ({"max_attempts": 0}, "max_attempts=0"),
        ({"max_attempts": 2, "retry": backwave.Retry()}, "cannot be combined with retry"),
        ({"timeout": 9}, "already has another timeout="),
        ({"timout": 9}, "did you mean timeout"),
        ({"queue": "mail"}, r"@task\(queue_name="),
    ],
)
def test_wrong_keyword_is_refused(task, function, keywords, message):
    with pytest.raises(backwave.InvalidOption, match=message):
        task(**keywords)(backwave.job_options(timeout=5)(function))


def test_second_task_of_a_function_cannot_have_other_options(task, function):
    task(function)
    with pytest.raises(backwave.InvalidDeclaration, match="already a task"):
        task(timeout=5)(function)
