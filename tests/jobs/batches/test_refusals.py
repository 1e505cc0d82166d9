"""Misuse of ``batch`` is refused, with its cure."""

import pytest
from django.tasks import task

import backwave_django as backwave
from backwave_django.models import Job, Outcome

BATCH = backwave.Batch(3)


def index(ids: list[int], token: str = "") -> None:
    pass


@pytest.mark.parametrize(
    ("options", "cure"),
    [
        ({"at_most_once": True}, "remove one"),
        ({"retry": backwave.Retry(1)}, "at least two attempts"),
        ({"secret": ["token"]}, "read the secret in the function"),
        ({"limit": backwave.Limit("x:*", 1, by="ids")}, "a parameter of its own"),
        ({"limit": backwave.Limit("x:*", 1, by=lambda ids: ids[0])}, "of its own"),
        ({"limit": backwave.Limit("x", 1, until="finished")}, "remove until"),
        ({"share": "ids"}, "a parameter of its own"),
    ],
)
def test_options_that_cannot_go_with_a_batch(settings, options, cure):
    settings.BACKWAVE = {"SECRET_KEYS": ["k" * 50]} if "secret" in options else {}
    with pytest.raises(backwave.InvalidDeclaration, match=cure):
        backwave.job("batch.index", batch=BATCH, **options)(index)


def takes_number(product_id: int) -> None:
    pass


def takes_set(ids: set[int]) -> None:
    pass


def takes_nothing(ctx=backwave.context()) -> None:
    pass


@pytest.mark.parametrize("function", [takes_number, takes_set, takes_nothing])
def test_first_parameter_must_be_a_list(function):
    with pytest.raises(backwave.InvalidDeclaration, match=r"ids: list\[int\]"):
        backwave.job("batch.index", batch=BATCH)(function)


@pytest.mark.parametrize(
    ("declared", "overridden"),
    [
        ({"batch": BATCH}, {"retry": {"MAX_ATTEMPTS": 1}}),
        ({"at_most_once": True}, {"batch": BATCH}),
    ],
)
def test_settings_are_checked_too(settings, declared, overridden):
    settings.BACKWAVE = {"JOB_OPTIONS": {"batch.index": overridden}}
    with pytest.raises(backwave.BackwaveError, match="batch"):
        backwave.job("batch.index", **declared)(index)


def test_tenant_cannot_be_ignored(settings):
    settings.BACKWAVE = {"CARRY": {"tenant": ("os.getcwd", "os.chdir")}}
    with pytest.raises(backwave.InvalidOption, match="no call may mix tenants"):
        backwave.job("batch.index", batch=backwave.Batch(3, ignore_carried=["tenant"]))(index)


def test_observer_has_no_batch():
    with pytest.raises(backwave.InvalidDeclaration, match="does not work on an observer"):
        backwave.on_outcome("dead_lettered")(backwave.job("batch.index", batch=BATCH)(index))


def task_function(ids: list[int]) -> None:
    pass


def test_settings_give_no_batch_to_a_task_of_django(settings):
    settings.BACKWAVE = {"JOB_OPTIONS": {"batch.task": {"batch": BATCH}}}
    with pytest.raises(backwave.BackwaveError, match="batch does not work on"):
        backwave.job_of(task(backwave.job_options("batch.task")(task_function)))


def test_task_of_django_has_no_batch():
    with pytest.raises(backwave.BackwaveError, match="batch"):
        task(backwave.job_options(batch=BATCH)(index))


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ({"size": 1}, "from 2 to 1,000"),
        ({"size": 1_001}, "from 2 to 1,000"),
        ({"size": "200"}, "from 2 to 1,000"),
        ({"size": 2, "wait": "2 hours"}, "an hour or less"),
        ({"size": 2, "ignore_carried": "request"}, "must be names"),
    ],
)
def test_bad_batch(arguments, problem):
    with pytest.raises(backwave.InvalidOption, match=problem):
        backwave.Batch(**arguments)


@pytest.mark.parametrize(
    ("options", "items", "cure"),
    [
        ({}, [1, 2, 3, 4], r"itertools.batched\(ids, 3\)"),
        ({}, 7, r"\[item\]|list"),
        ({}, "abc", r"\[item\]|list"),
        ({"max_attempts": 1}, [1], "at least two attempts"),
        ({"retry": backwave.Retry(1)}, [1], "at least two attempts"),
    ],
)
def test_refused_enqueue_stores_nothing(db, options, items, cure):
    bound = backwave.job("batch.index", batch=BATCH)(index).options(**options)
    with pytest.raises(backwave.BackwaveError, match=cure):
        bound.enqueue(items)
    with pytest.raises(backwave.BackwaveError, match=cure):
        bound.enqueue_many([([1],), (items,)])
    assert not Job.objects.exists()


@pytest.mark.parametrize(
    ("misuse", "cure"),
    [
        (lambda ctx: ctx.job_id, "build keys from the items"),
        (lambda ctx: ctx.lease_token, "a version with each item"),
        (lambda ctx: setattr(ctx, "output", 1), "your own tables"),
        (lambda ctx: ctx.parents, "in the items"),
        (lambda ctx: ctx.remember("a", list), "a job without batch"),
        (lambda ctx: ctx.snooze("a", 1), "a job without batch"),
        (lambda ctx: ctx.wait_for("a", timeout=1), "a job without batch"),
        (lambda ctx: ctx.position, "a job without batch"),
        (lambda ctx: list(ctx.chunks(Job.objects.all())), "a job without batch"),
        (lambda ctx: ctx.fail("1", ValueError()), "not in this call: .* such as 1"),
        (lambda ctx: ctx.fail(1, "rejected"), r"GiveUp\(reason\)"),
    ],
)
def test_context_refuses_what_is_true_of_one_job_only(db, misuse, cure):
    @backwave.job("batch.misuse", batch=BATCH)
    def job(ids: list[int], ctx=backwave.context()) -> None:
        misuse(ctx)

    with backwave.testing.Harness() as harness:
        job.enqueue([1])
        with pytest.raises(backwave.UsageError, match=cure):
            harness.run_until_idle()


@pytest.mark.parametrize(
    ("options", "cure"),
    [({"batch": BATCH, "atomic": True}, "raise the error instead"), ({}, "needs a job type with")],
)
def test_failing_an_item_needs_a_batch_that_is_not_atomic(harness, options, cure):
    @backwave.job("batch.misuse", **options)
    def job(ids: list[int], ctx=backwave.context()) -> None:
        ctx.fail(1, ValueError())

    job.enqueue([1])
    harness.run_until_idle()
    assert cure in Outcome.objects.get().message
