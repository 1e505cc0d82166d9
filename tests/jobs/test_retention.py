"""The ``retention`` option: its values, and what deploys do to the jobs of its types."""

import sys
from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import call_command
from django.core.management.sql import emit_post_migrate_signal
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job, Pump
from backwave_django.monitor.health.deploys import unsynced_retention_alerts
from tests.support.factories import JobFactory

HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
LONG = {"SUCCEEDED": "3650 days"}
SHORT = {"SUCCEEDED": "1 hour"}
commits = pytest.mark.django_db(transaction=True)


def deploy(name=None, **options):
    """Replace the code of this process with code that has this one type of ours, or none."""
    registry._by_name = {n: each for n, each in registry._by_name.items() if "keep" not in n}
    return name and backwave.job(name, **options)(lambda: None)


def migrate():
    emit_post_migrate_signal(1, interactive=False, db="default", stdout=(out := StringIO()))
    return [line.strip() for line in out.getvalue().splitlines() if "Retention" in line]


def run_worker():
    call_command("runpumps", "--drain", verbosity=0)


def finish(name="keep.bill", *, age, **fields):
    return JobFactory(wire_name=name, state="succeeded", terminal_at=timezone.now() - age, **fields)


def count_after_purge():
    call_command("backwave_purge", stdout=StringIO())
    return Job.objects.count()


@pytest.mark.parametrize(
    ("value", "periods"),
    [
        (
            {"SUCCEEDED": "1 hour", "dead_lettered": None},
            {"succeeded": HOUR, "dead_lettered": None},
        ),
        ({" Expired ": 0, "CANCELLED": "none"}, {"expired": timedelta(0), "cancelled": None}),
        (
            None,
            dict.fromkeys(["succeeded", "cancelled", "expired", "dead_lettered", "quarantined"]),
        ),
    ],
)
def test_values_are_those_of_a_group(value, periods):
    assert deploy("keep.bill", retention=value).retention == periods


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("1 hour", "dict of periods by state"),
        ({"FAILED": 1}, '"DEAD_LETTERED"'),
        ({"DEAD_PUMPS": 1}, '"SUCCEEDED"'),
        ({"SUCCEEDED": "10 years"}, "use days"),
        ({"SUCCEEDED": -1}, "from 0 s"),
        ({"SUCCEEDED": 1, "succeeded": 2}, "each name once"),
    ],
)
def test_bad_value_is_refused(value, message):
    with pytest.raises(backwave.InvalidOption, match=message):
        deploy("keep.bill", retention=value)


def test_settings_merge_by_state_and_a_wildcard_only_fills_gaps(settings):
    settings.BACKWAVE = {
        "JOB_OPTIONS": {
            "*": {"retention": {"SUCCEEDED": 0, "EXPIRED": 0, "CANCELLED": HOUR}},
            "keep.*": {"retention": {"EXPIRED": HOUR}},
            "keep.bill": {"RETENTION": {"quarantined": DAY}},
        }
    }
    bill = deploy("keep.bill", retention={"SUCCEEDED": None, "QUARANTINED": None})
    expected = {"succeeded": None, "quarantined": DAY, "expired": HOUR, "cancelled": HOUR}
    assert bill.retention == expected


def deploy_with_settings(settings, periods_by_key, **options):
    entries = {key: {"retention": periods} for key, periods in periods_by_key.items()}
    books = {"QUEUES": ["books"], "RETENTION": {"SUCCEEDED": "200 days"}}
    settings.BACKWAVE = {"JOB_OPTIONS": entries, "GROUPS": {"default": {}, "books": books}}
    deploy("keep.bill", unique="k", **options)


@commits
@pytest.mark.parametrize(
    ("options", "is_kept"),
    [
        *(({"if_duplicate": each}, False) for each in ("allow", "replace", "wait", "supersede")),
        ({"debounce": 5}, False),
        ({"if_duplicate": "allow_after_failure"}, True),
        ({"if_duplicate": "reject_after_failure"}, True),
        ({"if_duplicate": "reject"}, True),
    ],
)
def test_wildcard_does_not_shorten_the_time_that_a_key_blocks(settings, options, is_kept):
    deploy_with_settings(settings, {"keep.*": SHORT}, **options)
    finish(age=DAY)
    assert count_after_purge() == is_kept


@commits
def test_exact_name_shortens_the_time_that_a_key_blocks(settings):
    deploy_with_settings(settings, {"keep.*": LONG, "keep.bill": SHORT}, if_duplicate="reject")
    finish(age=DAY)
    assert count_after_purge() == 0


@commits
def test_type_that_blocks_a_key_gets_the_longer_of_wildcard_and_group(settings, admin_client):
    deploy_with_settings(settings, {"keep.*": {"SUCCEEDED": "90 days"}}, if_duplicate="reject")
    kept = {finish(age=80 * DAY), finish(age=100 * DAY, queue="books")}
    finish(age=100 * DAY)
    assert migrate() == ["Retention of keep.bill, SUCCEEDED: set to at least 90 days"]
    page = admin_client.get(reverse("admin:backwave_jobtype_change", args=["keep.bill"]))
    assert "at least 90 days" in page.text
    deploy()
    count_after_purge()
    assert set(Job.objects.all()) == kept


@commits
def test_purge_obeys_the_code_before_any_migrate():
    deploy("keep.bill", retention=LONG)
    finish(age=100 * DAY)
    assert count_after_purge() == 1


@commits
@pytest.mark.parametrize("store_periods", [migrate, run_worker])
@pytest.mark.parametrize("purge", [count_after_purge, run_worker])
@pytest.mark.parametrize(
    "other_code",
    [{}, {"name": "keep.bill"}, {"name": "keep.bill", "retention": SHORT}],
    ids=["without the type", "without a period", "with a shorter one"],
)
def test_other_release_deletes_nothing_early(store_periods, purge, other_code):
    deploy("keep.bill", retention=LONG)
    store_periods()
    deploy(**other_code)
    bill = finish(age=100 * DAY)
    finish("keep.other", age=100 * DAY)
    Pump.objects.all().delete()  # A pump purges first unless one has just done so.
    purge()
    assert list(Job.objects.all()) == [bill]


@commits
def test_migrate_says_what_it_changes():
    subject = "Retention of keep.bill, SUCCEEDED"
    deploy("keep.bill", retention=LONG)
    assert (migrate(), migrate()) == ([f"{subject}: set to 3,650 days"], [])
    finish(age=DAY)
    deploy("keep.bill", retention=SHORT)
    assert (count_after_purge(), len(list(unsynced_retention_alerts()))) == (1, 1)
    assert migrate() == [f"{subject}: shortened from 3,650 days to 1 h"]
    assert (count_after_purge(), len(list(unsynced_retention_alerts()))) == (0, 0)
    deploy("keep.bill", retention={"SUCCEEDED": None})
    assert migrate() == [f"{subject}: lengthened from 1 h to forever"]
    deploy("keep.bill")
    assert migrate() == [f"{subject}: removed (was forever)"]
    deploy()
    assert migrate() == [f"{subject}: removed, because the type and its jobs are gone"]


@commits
@pytest.mark.parametrize("aliases", [["keep.bill"], []])
def test_jobs_under_an_earlier_name_stay(aliases):
    deploy("keep.bill", retention={"SUCCEEDED": "200 days"})
    migrate()
    finish(age=100 * DAY)
    finish(age=300 * DAY)
    deploy("keep.invoice", aliases=aliases, retention=LONG)
    migrate()
    deploy()
    assert count_after_purge() == (2 if aliases else 1)


@commits
def test_rollback_to_code_without_the_short_period_keeps_jobs_as_before():
    deploy("keep.bill", retention=SHORT)
    migrate()
    deploy("keep.bill")
    finish(age=DAY)
    assert count_after_purge() == 1
    migrate()
    deploy()
    assert count_after_purge() == 1


@commits
def test_worker_purges_a_type_although_the_project_keeps_everything(settings):
    settings.BACKWAVE = {"RETENTION": None}
    deploy("keep.bill", retention={"SUCCEEDED": 0})
    finish(age=HOUR)
    other = finish("keep.other", age=100 * DAY)
    run_worker()
    assert list(Job.objects.all()) == [other]


@pytest.fixture
def late_task(tmp_path, monkeypatch):
    """The name of a task of Django whose module nothing has imported yet."""
    (tmp_path / "keep_late.py").write_text(
        "import backwave_django as backwave\nfrom django.tasks import task\n"
        "@task\n@backwave.job_options(retention={'SUCCEEDED': None})\ndef bill(): ...\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    yield "keep_late.bill"
    sys.modules.pop("keep_late", None)


@commits
def test_worker_stores_the_period_of_a_task_that_it_imports_late(late_task):
    JobFactory(wire_name=late_task, payload='{"args": [], "kwargs": {}}', due_at=timezone.now())
    run_worker()
    deploy()
    assert Job.objects.filter(state="succeeded").update(terminal_at=timezone.now() - 100 * DAY)
    assert count_after_purge() == 1


@commits
def test_period_of_a_late_task_is_stored_before_its_worker_can_be_killed(late_task, tmp_path):
    module = tmp_path / "keep_late.py"
    module.write_text(
        "from backwave_django.models.retention import RetentionRule\n"
        + module.read_text().replace("...", "return RetentionRule.objects.count()")
    )
    payload = '{"args": [], "kwargs": {}}'
    job = JobFactory(wire_name=late_task, payload=payload, due_at=timezone.now())
    run_worker()
    assert backwave.JobHandle(job.pk).refresh().output == 1


@commits
@pytest.mark.parametrize("state", ["succeeded", "cancelled"])
def test_migrate_protects_the_jobs_of_a_late_task_that_no_worker_has_run_since(
    late_task, settings, state
):
    settings.BACKWAVE = {"JOB_OPTIONS": {"keep_late.*": {"retention": {"CANCELLED": None}}}}
    finish("keep.other", age=100 * DAY)
    job = JobFactory(wire_name=late_task, state=state, terminal_at=timezone.now() - 100 * DAY)
    migrate()
    deploy()
    count_after_purge()
    assert list(Job.objects.all()) == [job]


@commits
def test_migrate_protects_the_jobs_of_a_task_that_has_moved(late_task, tmp_path):
    (tmp_path / "keep_former.py").write_text("from keep_late import bill")
    finish("keep_former.bill", age=100 * DAY)
    migrate()
    del sys.modules["keep_former"]
    deploy()
    assert count_after_purge() == 1


@commits
@pytest.mark.parametrize("error", ["OSError", "SystemExit"])
def test_late_task_that_cannot_be_imported_keeps_its_period(late_task, tmp_path, error):
    finish(late_task, age=100 * DAY)
    migrate()
    deploy()
    sys.modules.pop("keep_late", None)
    (tmp_path / "keep_late.py").write_text(f"raise {error}('no GPU')")
    reason = f"unchanged, because its import failed with {error}: no GPU"
    assert migrate() == [f"Retention of {late_task}: {reason}"]
    assert count_after_purge() == 1


@commits
def test_migrate_finds_the_types_that_only_the_settings_name(late_task, settings):
    settings.BACKWAVE = {"JOB_OPTIONS": {late_task: {"retention": LONG}}}
    assert migrate() == [f"Retention of {late_task}, SUCCEEDED: set to 3,650 days"]


@pytest.mark.django_db
def test_pages_show_the_period(admin_client):
    deploy("keep.bill", retention={"SUCCEEDED": "1 hour", "DEAD_LETTERED": None})
    job = finish(age=timedelta(0))

    def read(model, key):
        return admin_client.get(reverse(f"admin:backwave_{model}_change", args=[key])).context

    assert ("Retention", "1 h") in read("job", job.pk)["facts"]
    waiting = JobFactory(wire_name="keep.bill")
    assert ("Retention", "1 h, if it succeeds") in read("job", waiting.pk)["facts"]
    description = " ".join(read("jobtype", "keep.bill")["description"]).lower()
    assert "succeeded: 1 h; cancelled: 7 days;" in description
    assert "dead-lettered: forever" in description
