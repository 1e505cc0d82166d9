"""What ``progress_of`` reads for jobs, lists and workflows."""

from uuid import UUID

import pytest
from asgiref.sync import async_to_sync

import backwave_django as backwave
from backwave_django import JobHandle, progress_of
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.factories import DependencyFactory, JobFactory, LeaseFactory

pytestmark = pytest.mark.django_db


@pytest.fixture
def harness(db):
    with Harness(raises=False) as harness:
        yield harness


@backwave.job("tests.progress.step")
def step(end="succeed", message="", password="", ctx=backwave.context()):
    ctx.progress(1, 2, message + password, data="draft" * 1000)
    if end == "retry" and ctx.attempt == 1:
        raise backwave.RetryAfter(60)
    if end == "fail":
        raise backwave.GiveUp("an internal detail")
    if end == "skip":
        raise backwave.Cancelled


@backwave.job("tests.progress.gather")
def gather(ends, ctx=backwave.context()):
    ctx.gather("parts", [(gather if isinstance(end, list) else step).s(end) for end in ends])


@backwave.job("tests.progress.draft")
def draft(ctx=backwave.context()):
    if ctx.attempt == 1:
        ctx.progress(3, 10, "rows")
        raise backwave.RetryAfter(60)
    ctx.progress(data="draft")
    raise backwave.GiveUp("an internal detail")


def summary(work):
    return tuple(progress_of(work).values())


def test_same_handle_is_read_afresh_from_the_enqueue_to_the_deletion(harness):
    job = step.enqueue("retry", "rows")
    assert summary(job) == ("waiting", False, None, "")
    harness.run_until_idle()
    assert summary(job) == ("running", False, 50, "rows")
    harness.advance(seconds=90)
    assert summary(job) == ("succeeded", True, 100, "rows")
    job.delete(actor="ada")
    for work in (job, [job], [], backwave.WorkflowHandle(job.id)):
        assert summary(work) == ("gone", True, None, "")


@pytest.mark.parametrize("message", ['Row "17" \\ has no SKU.', "🫖" * 200], ids=["quotes", "long"])
def test_failure_has_only_the_jobs_own_message(harness, message):
    job = step.enqueue("fail", message).wait(5)
    expected = {"state": "failed", "finished": True, "percent": 50, "message": message}
    assert progress_of(job) == async_to_sync(backwave.aprogress_of)(job) == expected


def test_list_does_not_succeed_because_its_failed_job_was_deleted(harness):
    good, bad, deleted = (step.enqueue(end).wait(5) for end in ("succeed", "fail", "fail"))
    deleted.delete(actor="ada")
    assert summary([good, deleted]) == ("gone", True, None, "")
    assert summary([good, bad, deleted])[0] == "failed"
    assert summary([good, good])[0] == "succeeded"


def test_list_does_not_go_back_when_its_succeeded_jobs_are_deleted(harness):
    done, later = step.enqueue().wait(5), step.options(delay=60).enqueue()
    before = summary([done, later])
    done.delete(actor="ada")
    assert summary([done, later]) == before == ("running", False, 50, "")


def test_data_of_a_later_attempt_keeps_the_count_and_the_message(harness):
    job = draft.enqueue()
    harness.advance(seconds=90)
    assert summary(job) == ("failed", True, 30, "rows")


def test_message_has_no_password(harness):
    message = progress_of(step.enqueue("fail", "Tried ", "hunter2").wait(5))["message"]
    assert (message[:6], "hunter2" in message) == ("Tried ", False)


def test_running_job_counts_by_its_latest_report():
    resumed = LeaseFactory.create(job__progress='[30, 100, "before"]')
    further = LeaseFactory.create(job__progress='[30, 100, ""]', progress_done=6, progress_total=10)
    edited = JobFactory.create(run=1, progress='[1, 2, "\\x"]')
    jobs = [JobHandle(resumed.job_id).history(), further.job_id, str(edited.pk), edited.pk]
    assert summary(iter(jobs)) == ("running", False, 30, "before")


@pytest.mark.parametrize(("end", "percent"), [("succeed", 100), ("fail", 50), ("skip", 50)])
def test_finished_workflow_agrees_with_its_handle(harness, end, percent):
    flow = backwave.chain(step.s(), step.s(end), step.s()).enqueue().wait(5)
    assert summary(flow) == (flow.status, True, percent, "")


@pytest.mark.parametrize("if_duplicate", ["replace", "supersede"])
def test_replaced_job_does_not_cancel_a_list(harness, if_duplicate):
    keyed = step.options(unique="upload", if_duplicate=if_duplicate, about="upload")
    old = keyed.enqueue()
    keyed.enqueue().wait(5)
    assert summary(backwave.find_jobs(about="upload")) == ("succeeded", True, 100, "")
    assert summary(old) == ("cancelled", True, None, "")


def test_job_that_was_superseded_while_running_does_not_count_nor_do_its_dependents():
    old, cancelled = JobFactory.create_batch(2, state="cancelled", run=1)
    child, grandchild = JobFactory.create_batch(2, state="cancelled", cause="parent")
    new = JobFactory.create(state="succeeded", run=1, if_duplicate="supersede")
    DependencyFactory.create(parent=old, child=new, kind="line", mode="on_any")
    DependencyFactory.create(parent=old, child=child)
    DependencyFactory.create(parent=child, child=grandchild)
    ids = [old.pk, child.pk, grandchild.pk, new.pk]
    assert summary(ids) == ("succeeded", True, 100, "")
    assert summary([*ids, cancelled.pk]) == ("cancelled", True, 50, "")


def test_nested_parts_count_within_five_queries(harness, django_assert_num_queries):
    whole = gather.enqueue(["succeed", ["succeed", ["retry"]]])
    step.enqueue("retry", "rows")
    step.enqueue("skip")
    jobs = list(Job.objects.values_list("pk", flat=True))
    harness.run_until_idle()
    assert summary(whole) == ("running", False, 87, "")
    assert summary(jobs) == ("running", False, 62, "rows")
    with django_assert_num_queries(5):
        assert summary([*jobs, *(UUID(int=n) for n in range(40_000))]) == (
            "running",
            False,
            99,
            "rows",
        )


def test_parts_of_a_discarded_gather_do_not_count(harness):
    whole = gather.enqueue(["succeed", "retry"])
    harness.run_until_idle()
    whole.cancel(with_parts=True, actor="ada")
    assert summary(whole) == ("cancelled", True, 75, "")
    whole.requeue(from_beginning=True, actor="ada")
    assert summary(whole) == ("running", False, None, "")


@pytest.mark.parametrize(
    "work",
    [
        None,
        UUID(int=1),
        str(UUID(int=1)),
        {},
        [None],
        ["x"],
        [backwave.WorkflowHandle(UUID(int=1))],
    ],
)
def test_anything_else_is_refused(work):
    with pytest.raises(backwave.InvalidOption, match="work"):
        progress_of(work)
