"""``BACKWAVE["JOB_OPTIONS"]``: options for job types and tasks of other people."""

from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.core import checks
from django.tasks import task
from django.urls import reverse

import backwave_django as backwave
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job

MISSING = "django.contrib.auth.models.User.DoesNotExist"
THRICE = {"max_attempts": 3, "initial": 0}


@task
def index(pk):
    User.objects.get(pk=pk)


@backwave.job("package.sync", timeout=5, priority=3, aliases=["package.old"])
def sync():
    raise OSError


@backwave.job("package.once", at_most_once=True)
def once():
    raise OSError


@pytest.fixture
def set_options(settings):
    def change(entries):
        settings.BACKWAVE = {**settings.BACKWAVE, "JOB_OPTIONS": entries}

    return change


def test_task_gives_up_on_an_exception_that_the_settings_name(set_options, run):
    set_options({f"{__name__}.*": {"give_up_on": MISSING, "queue": "mail"}})
    index.enqueue(404)
    run()
    assert Job.objects.values_list("state", "run", "queue").get() == ("dead_lettered", 1, "mail")


def test_retries_are_those_of_the_settings(set_options, run):
    retry = {"MAX_ATTEMPTS": "3", "initial": 0}
    set_options({"package.*": {"retry": retry, "AT_MOST_ONCE": "false"}})
    sync.enqueue(), once.enqueue()
    run()
    assert list(Job.objects.values_list("state", "run")) == [("dead_lettered", 3)] * 2


@pytest.mark.parametrize(
    ("entries", "runs"),
    [
        ({"*": {"retry": THRICE}}, [3, 1]),
        ({"*": {"retry": THRICE, "retry_on": [OSError]}}, [3, 1]),
        ({"*": {"retry": THRICE}, "package.sync": {"at_most_once": True}}, [1, 1]),
        ({"*": {"retry": THRICE}, "package.once": {"retry": THRICE, "retry_on": OSError}}, [3, 3]),
        ({"package.*": {"retry": THRICE, "retry_on": OSError, "at_most_once": True}}, [3, 3]),
    ],
)
def test_retries_of_a_pattern_skip_jobs_that_run_at_most_once(set_options, run, entries, runs):
    set_options(entries)
    handles = (sync.enqueue(), once.enqueue())
    run()
    assert [Job.objects.get(pk=handle.id).run for handle in handles] == runs


def test_enqueue_comes_before_name_before_longer_pattern_before_code(set_options, db):
    set_options(
        {
            "package.old": {"priority": 9},
            "package.s*": {"priority": 8, "timeout": "2 min"},
            "*": {"priority": 7, "timeout": 1},
        }
    )
    assert (sync.priority, sync.timeout) == (9, timedelta(minutes=2))
    handles = (
        sync.enqueue(),
        sync.options(priority=1).enqueue(),
        backwave.job_of(index).enqueue(1),
    )
    assert [handle.record.priority for handle in handles] == [9, 1, 7]
    results = (index.enqueue(1), index.using(priority=2).enqueue(1))
    assert [backwave.JobHandle(result.id).record.priority for result in results] == [7, 2]
    set_options({})
    assert (sync.priority, sync.timeout) == (3, timedelta(seconds=5))


def test_job_type_that_is_declared_later_gets_its_options(set_options):
    limit = backwave.Limit("late", 1)
    set_options({"late:*": {"limit": limit, "own_process": True, "at_most_once": True}})
    late = backwave.job("late:one")(lambda: None)
    assert (late.limit, late.own_process, late.retries(OSError)) == (limit, True, False)
    assert registry.limits()["late"] == limit.cap


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"retries": 3}, "retries=3: use one of queue, priority, retry,"),
        ({"retry": {"attempts": 3}}, "must be a dict of max_attempts"),
        ({"give_up_on": ["shop.Nothing"]}, "give_up_on='shop.Nothing': must be a dotted path"),
        ({"give_up_on": "os.getpid"}, "must be a tuple of exception classes"),
        ({"limit": 1}, "must be a backwave.Limit"),
        ({"retry": backwave.Retry(), "at_most_once": True}, "no effect with at_most_once"),
    ],
)
def test_bad_entry_is_refused_by_its_place(set_options, options, words):
    with pytest.raises(backwave.ConfigurationError) as refusal:
        set_options({"package.*": options})
    assert 'BACKWAVE["JOB_OPTIONS"]["package.*"]' in str(refusal.value)
    assert words in str(refusal.value)


def test_retries_under_the_name_of_an_at_most_once_job_are_refused(set_options):
    with pytest.raises(backwave.ConfigurationError, match=r"package\.once runs at most once"):
        set_options({"package.once": {"retry": THRICE}})


def check_job_options():
    return [each for each in checks.run_checks(tags=["backwave"]) if "JOB_OPTIONS" in each.msg]


def test_check_names_entries_that_match_nothing(set_options):
    set_options({name: {} for name in ("pakage.*", "package.*", "elsewhere.pay", "celery:*")})
    assert [(each.id, each.msg.split("'")[1]) for each in check_job_options()] == [
        ("backwave.W020", "pakage.*"),
        ("backwave.W020", "elsewhere.pay"),
    ]


@pytest.mark.parametrize(
    "key", [f"{__name__}.sync", f"{__name__}.sy*", "sync", "Package.Sync", "package.synk"]
)
def test_check_fails_for_an_entry_that_plainly_means_a_job_type(set_options, key):
    set_options({key: {"at_most_once": True}})
    (error,) = check_job_options()
    assert error.is_serious()
    assert "'package.sync'" in error.hint


def test_page_of_the_job_type_names_the_entry(set_options, admin_client):
    set_options({"package.*": {"give_up_on": [MISSING], "timeout": 60}})
    page = admin_client.get(reverse("admin:backwave_jobtype_change", args=["package.sync"])).text
    assert "give_up_on is [User.DoesNotExist]. Set by BACKWAVE[" in page
    assert "timeout is 1 min." in page
