"""A correction is a new job that differs from the failed one only in what it must."""

import json
from dataclasses import dataclass

import pytest
from django.core.management import CommandError, call_command
from django.utils import translation

import backwave_django as backwave
from backwave_django import operations
from backwave_django.jobs.tags import ROW_RUN_TAG
from backwave_django.models import Job, OperatorAction
from tests.support.exports import (  # noqa: F401 - a fixture
    ADDRESS,
    TYPO,
    deliver,
    export,
    fail,
    harness,
    secret_keys,
    sent,
)

# ruff: noqa: F811 - The tests take the imported fixture.
pytestmark = [
    pytest.mark.usefixtures("harness"),
    pytest.mark.database("sqlite", "postgresql", "mysql"),
]


def correct(job, *, repeat_work=False, **arguments):
    return job.correct(
        arguments=arguments or {"to": ADDRESS}, repeat_work=repeat_work, actor="maria"
    )


def assert_unchanged(answer, result, detail):
    assert (answer.result, answer.corrected_as) == (result, None)
    assert detail in answer.detail
    assert not Job.objects.filter(tags__has_key="backwave.correction_of").exists()
    assert backwave.find_jobs(dismissed=True) == []


def test_new_job_keeps_all_else_and_the_old_one_never_runs_again(harness):
    options = {"priority": 7, "max_attempts": 3, "timeout": 9, "about": "ticket", "owner": "acme"}
    job = fail(export.options(**options, even_if_closed=True, tags={"a": 1}), TYPO, 1999)
    answer = correct(job)
    columns = (
        "queue",
        "priority",
        "own_attempts",
        "own_timeout_seconds",
        "about",
        "owner",
        "exemption",
    )
    old, new = (Job.objects.values(*columns).get(pk=pk) for pk in (job.id, answer.corrected_as))
    assert old == new
    tags = backwave.JobHandle(answer.corrected_as).record.tags
    assert tags == {"a": 1, "backwave.correction_of": str(job.id)}
    assert job.requeue(actor="sam").result == "refused"
    assert str(answer.corrected_as) in correct(job).detail
    harness.run_until_idle()
    assert sent == [(ADDRESS, 1999)]
    entry = OperatorAction.objects.get(action="correct", result="done")
    assert entry.after == {"corrected_as": str(answer.corrected_as), "arguments": ["to"]}


def test_what_the_declaration_computes_follows_the_arguments():
    @backwave.job(
        "support.computed",
        owner=lambda to: to,
        about="to",
        unique=lambda to: to,
        if_duplicate="allow",
        tags=lambda to: {"valid": True} if "@" in to else {"odd": True},
        limit=backwave.Limit("inbox:*", 1, by="to"),
    )
    def computed(to, /, *rest):
        deliver(to)

    job = fail(computed.options(tags={"a": 1}), TYPO, "more")
    new = Job.objects.get(pk=correct(job).corrected_as)
    assert (new.owner, new.about, new.unique_key) == (ADDRESS,) * 3
    assert (new.limit_key, new.tags.keys()) == (
        f"inbox:{ADDRESS}",
        {"a", "valid", "backwave.correction_of"},
    )
    assert json.loads(new.payload)["args"] == [ADDRESS, "more"]


@pytest.mark.usefixtures("secret_keys")
def test_new_job_has_the_old_ones_context_and_not_the_operators(harness, settings):
    entry = ("django.utils.translation.get_language", "django.utils.translation.override")
    settings.BACKWAVE = {**settings.BACKWAVE, "CARRY": {"language": entry}}

    @backwave.job("support.carried", about=translation.get_language, secret=["token"])
    def carried(to, token):
        deliver(to, token, translation.get_language(), backwave.current_owner())

    with translation.override("de"):
        job = fail(carried, TYPO, "hunter2")
    with translation.override("fr"), backwave.owned_by("the operator"):
        new = Job.objects.get(pk=correct(job).corrected_as)
    harness.run_until_idle()
    assert sent == [(ADDRESS, "hunter2", "de", None)]
    assert (new.about, "hunter2" in new.payload) == ("de", False)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({}, backwave.InvalidOption),
        ([ADDRESS], backwave.InvalidOption),
        ({"too": 1}, backwave.WrongArguments),
    ],
)
def test_wrong_arguments_raise_and_change_nothing(arguments, error):
    job = fail()
    with pytest.raises(error):
        job.correct(arguments=arguments, actor="maria")
    assert backwave.find_jobs(dismissed=False) == [job]


def test_job_that_has_not_failed_is_refused():
    assert_unchanged(correct(export.enqueue(TYPO)), "refused", "scheduled cannot be corrected")


@pytest.mark.parametrize("closed", [TYPO, ADDRESS])
def test_closed_owner_of_either_job_is_refused(closed):
    job = fail(backwave.job("support.owned", owner=lambda to: to)(deliver))
    operations.close_owner(closed, actor="maria")
    assert_unchanged(correct(job), "refused", "its owner is closed")


def test_jobs_that_are_linked_with_others_are_refused(harness):
    child = fail(export.options(after=export.enqueue(ADDRESS)))
    assert_unchanged(correct(child), "refused", "it has parents")
    parent = export.enqueue(TYPO)
    export.options(after=parent).enqueue(ADDRESS)
    flow = backwave.parallel(export.s(TYPO), export.s(ADDRESS)).enqueue().wait(60)
    assert_unchanged(correct(parent), "refused", "other jobs depend on it")
    (step,) = backwave.find_jobs(workflow=flow.id, state="dead_lettered")
    assert_unchanged(correct(step), "refused", "a step of a workflow")


def test_observer_that_has_saved_nothing_needs_no_confirmation():
    @backwave.on_outcome("dead_lettered", jobs=export)
    @backwave.job("support.tell", retry=backwave.Retry(max_attempts=1))
    def tell(event, to=TYPO):
        deliver(to)

    fail()
    (observer,) = backwave.find_jobs(type=tell.wire_name)
    assert correct(observer).result == "done"


@pytest.mark.parametrize("at_most_once", [False, True])
def test_repeating_work_needs_a_confirmation(harness, at_most_once):
    @backwave.job("support.paid", at_most_once=at_most_once)
    def paid(to):
        if not at_most_once:
            backwave.current().remember("pay", lambda: None)
        deliver(to)

    job = fail(paid)
    assert_unchanged(correct(job), "refused", "needs repeat_work")
    assert correct(job, repeat_work=True).result == "done"
    harness.run_until_idle()
    assert sent == [(ADDRESS,)]


@pytest.mark.parametrize("policy", ["allow", "allow_after_failure", "replace", "supersede"])
def test_newer_job_with_the_key_is_neither_replaced_nor_repeated(harness, policy):
    keyed = export.options(unique="report", if_duplicate=policy)
    job = fail(keyed)
    newer = keyed.enqueue("bob@example.com")
    assert_unchanged(correct(job), "conflict", f"job {newer.id} holds its unique key")
    harness.run_until_idle()
    assert_unchanged(correct(job), "conflict", "has succeeded since")
    assert sent == [("bob@example.com", 2026)]


@pytest.mark.parametrize("policy", ["allow_after_failure", "reject", "supersede", "wait"])
def test_new_job_keeps_the_key_and_its_policy(policy):
    job = fail(export.options(unique="report", if_duplicate=policy))
    new = Job.objects.get(pk=correct(job).corrected_as)
    assert (new.unique_key, new.if_duplicate) == ("report", policy)


def test_new_job_joins_the_end_of_its_line(harness):
    in_line = export.options(unique="report", if_duplicate="wait")
    job, _next = in_line.enqueue(TYPO), in_line.enqueue("bob@example.com")
    in_line.options(delay=60).enqueue("eve@example.com")
    harness.run_until_idle()
    assert correct(job).result == "done"
    harness.advance(minutes=2)
    assert [to for to, _year in sent] == ["bob@example.com", "eve@example.com", ADDRESS]


def test_correction_does_not_repeat_the_work_of_its_new_key():
    once = backwave.job("support.once", unique=lambda to: to, if_duplicate="allow_after_failure")(
        deliver
    )
    done = once.enqueue(ADDRESS).wait(5)
    assert_unchanged(correct(fail(once)), "conflict", str(done.id))


@dataclass
class Recipient:
    address: str


def test_batch_job_runs_all_of_its_new_items_unless_some_were_done(harness):
    @backwave.job("support.mail", batch=backwave.Batch(3))
    def mail(addresses: list[str]):
        for to in addresses:
            try:
                deliver(to)
            except backwave.GiveUp as error:
                backwave.current().fail(to, error)
            else:
                backwave.current().done(to)

    partly_done = fail(mail, ["bob@example.com", TYPO])
    assert_unchanged(correct(partly_done, addresses=[ADDRESS]), "refused", "items are done")
    job = fail(mail, [TYPO, "nowhere"])
    with pytest.raises(backwave.WrongArguments, match="at most 3"):
        correct(job, addresses=[ADDRESS] * 4)
    sent.clear()
    answer = correct(job, addresses=[ADDRESS, "eve@example.com"])
    mail.enqueue(["joe@example.com"])
    assert harness.run_until_idle() == 1
    assert sent == [(ADDRESS,), ("eve@example.com",), ("joe@example.com",)]
    assert backwave.JobHandle(answer.corrected_as).state == "succeeded"


def test_job_of_a_schedules_row_is_refused():
    job = fail()
    Job.objects.update(tags={ROW_RUN_TAG: "any run"})
    assert_unchanged(correct(job), "refused", "one row of a schedule")


def test_command_converts_json_and_reports_a_refusal(harness, capsys):
    @backwave.job("support.typed")
    def typed(recipient: Recipient):
        deliver(recipient.address)

    job = fail(typed, Recipient(TYPO))
    command = ("backwave_correct", str(job.id), "--args")
    with pytest.raises(CommandError, match="must name the arguments"):
        call_command(*command, "[1]")
    call_command(*command, json.dumps({"recipient": {"address": ADDRESS}}))
    assert f"Corrected job {job.id}, as job " in capsys.readouterr().out
    with pytest.raises(CommandError, match="corrected already"):
        call_command(*command, json.dumps({"recipient": {"address": ADDRESS}}))
    harness.run_until_idle()
    assert sent == [(ADDRESS,)]
