"""A job hangs past its timeout while its transaction holds a lock."""

import pytest
from django.contrib.auth.models import Group, User
from django.db import connection, transaction

from tests.release.processes.faults.overlaps import jobs
from tests.release.processes.faults.pausing import sleep_for


def is_row_free():
    with transaction.atomic():
        return bool(Group.objects.select_for_update(skip_locked=True))


def names():
    return sorted(Group.objects.values_list("name", flat=True))


@pytest.mark.parametrize(
    "job",
    [
        jobs.atomic_hang,
        pytest.param(jobs.step_hang, marks=pytest.mark.long),
        pytest.param(jobs.checkpoint_hang, marks=pytest.mark.long),
    ],
    ids=["job", "step", "checkpoint"],
)
def test_atomic_block_loses_its_locks_and_commits_nothing(
    *, runner, ledger, tmp_path, job, is_on_pool
):
    Group.objects.create(name="before")
    handle = job.options(timeout=1).enqueue(str(tmp_path / "go"))
    worker = runner.start_pump()
    runner.until(lambda: ledger.of("cancelled") and handle.refresh().cause == "timed_out")
    runner.until(lambda: connection.vendor == "sqlite" or is_row_free())
    if is_on_pool:
        runner.until(lambda: "its process was killed" in worker.log)
    else:
        (tmp_path / "go").touch()
        runner.until(lambda: ledger.of("cleanup" if job is jobs.atomic_hang else "ended"))
    assert not ledger.of("compensated")  # The job's retry may have succeeded by now.
    assert names() == ["before"]


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.not_on_pool("is about a thread that outlives its timeout")
def test_jobs_own_transaction_is_named_but_not_ended(runner, tmp_path):
    Group.objects.create(name="before")
    handle = jobs.transaction_hang.options(timeout=1).enqueue(str(tmp_path / "go"))
    worker = runner.start_pump()
    runner.until(lambda: "open transaction" in " ".join(each.text for each in handle.explain()))
    runner.until(lambda: handle.refresh().cause == "timed_out")
    sleep_for(1.2)
    assert "open transaction on database 'default'" in worker.log
    assert not is_row_free()
    (tmp_path / "go").touch()
    runner.until(lambda: names() == ["late", "locked"])


@pytest.mark.database("postgresql", "mysql")
def test_async_job_loses_only_the_transaction_of_its_step(runner, ledger, tmp_path):
    Group.objects.create(name="before")
    jobs.async_step_hang.options(timeout=2).enqueue(str(tmp_path / "go"))
    runner.start_pump()
    runner.until(lambda: len(ledger.of("cancelled")) == 2)
    runner.until(is_row_free)
    (tmp_path / "go").touch()
    runner.until(lambda: ledger.of("cleanup") and User.objects.exists())
    assert names() == ["before"]
