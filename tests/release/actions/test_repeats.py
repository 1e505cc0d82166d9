"""Reruns of succeeded jobs, and the events of repeated steps."""

from dataclasses import dataclass

import pytest
from cryptography.fernet import Fernet
from django.core.management import load_command_class

import backwave_django as backwave
from backwave_django.models import Job, OperatorAction
from backwave_django.store import default_store, inputs
from backwave_django.store.repeats import find_outdated_failures
from tests.release.actions.world import HOUR, WAYS, give_up, manage


@dataclass
class Order:
    customer: int


@pytest.fixture
def refund(world):
    @backwave.job(
        "actions.refund", unique="key", if_duplicate="allow_after_failure", at_most_once=True
    )
    def refund():
        ctx = backwave.current()
        ctx.wait_for("paid", timeout=100 * HOUR)
        ctx.remember("bill", world.work, "bill")
        ctx.gather("parts", [world.helper.s("part")])
        ctx.remember("draft", world.work, "draft")
        ctx.wait_for("go", timeout=100 * HOUR)
        world.work("send")

    job = refund.enqueue()
    job.send("paid")
    return job


@pytest.mark.parametrize("way", WAYS)
def test_new_draft_waits_for_a_new_approval_if_events_are_dropped(world, refund, way):
    world.hooks["send"] = give_up
    world.finish()
    world.act(way, "requeue", refund, from_step="draft", drop_events=True)
    world.harness.run_until_idle()
    assert world.done == ["bill", "part", "draft", "draft"]
    world.finish()
    assert world.done[4:] == ["send"]


def test_admin_asks_about_events_and_the_others_name_those_that_are_kept(world, refund):
    world.hooks["send"] = give_up
    world.finish()
    assert "keep or drop" in world.act("admin", "requeue", refund, from_step="draft").text
    assert "Kept the event 'go'" in world.act("command", "requeue", refund, from_step="draft")
    refund.cancel(actor="ada")
    assert refund.requeue(from_beginning=True, actor="ada").kept_events == ("go", "paid")


def test_requeue_of_succeeded_jobs_points_to_the_rerun(world, refund):
    world.finish()
    for selection in ("--state=succeeded", refund.id):
        assert "backwave_rerun" in manage("backwave_requeue", selection)


@pytest.mark.parametrize("way", WAYS)
def test_rerun_keeps_earlier_steps_and_waits_anew(world, refund, way):
    world.finish()
    world.done.clear()
    world.act(way, "rerun", refund, from_step="draft")
    rerun = backwave.JobHandle(OperatorAction.objects.get(action="rerun").after["rerun_as"])
    assert str(refund.id) in world.page(rerun)
    assert str(rerun.id) in world.page(refund)
    assert refund.delete(with_parts=True, actor="ada").result == "done"
    world.harness.run_until_idle()
    assert (world.done, rerun.waiting_for) == (["draft"], ("go",))
    world.finish()
    assert world.done == ["draft", "send"]


def test_confirmations_say_what_is_repeated(world, refund):
    world.finish()
    page = world.page(refund, "rerun")
    assert "paid, bill, parts, draft, go" in page
    for text in (page, manage("backwave_rerun", "--type=actions.refund")):
        assert "despite at_most_once: 1" in text
        assert "despite their unique key: 1" in text
    assert refund.rerun(from_step="typo", actor="ada").result == "refused"
    assert not Job.objects.filter(terminal_at=None).exists()


def test_rerun_warns_of_a_success_that_is_stored_with_its_old_cause(world, refund):
    refund.send("go")
    world.finish()
    assert Job.objects.filter(cause="succeeded").update(cause="returned")
    assert "despite at_most_once: 1" in manage("backwave_rerun", "--type=actions.refund")


@pytest.mark.parametrize("cause", ["succeeded", "returned"])
def test_newer_success_does_not_count_as_a_newer_failure(world, cause):
    world.hooks["first"] = give_up
    old = world.start("unique", if_duplicate="replace")
    world.finish()
    new = world.subject.enqueue("second")
    world.finish()
    Job.objects.filter(pk=new.id).update(cause=cause)
    assert find_outdated_failures(default_store(), [old.id]) == set()


@pytest.mark.parametrize("way", ["command", "admin"])
def test_rerun_by_filter_repeats_each_job_and_part_once_even_if_sent_twice(world, way):
    world.start("gathering")
    world.finish()
    for _ in range(2):
        if way == "command":
            manage("backwave_rerun", "--type=actions.*", "--number=1")
        else:
            values = {"action": "rerun", "seen": 0, "everything": 1}
            world.client.post("/admin/backwave/job/?state=succeeded", values)
    world.finish()
    assert world.done == ["part of first", "first"] * 2


def test_rerun_of_a_step_reads_the_outputs_of_earlier_steps(world):
    @backwave.job("actions.step")
    def step(*, reads):
        return backwave.current().output_of("one") + 1 if reads else 1

    with backwave.workflow("steps") as flow:
        flow.add(step.s(reads=True), name="two", after=[flow.add(step.s(reads=False), name="one")])
    answer = flow.handle.wait(5).steps["two"].rerun(actor="ada")
    assert backwave.JobHandle(answer.rerun_as).wait(5).output == 2


@pytest.fixture
def secret_keys(settings):
    settings.BACKWAVE = settings.BACKWAVE | {"SECRET_KEYS": [Fernet.generate_key().decode()]}


def test_rerun_has_the_typed_values_secrets_and_tags_but_no_progress(secret_keys, world):
    @backwave.job(
        "actions.typed", secret=["token"], tags=lambda order: {"customer": order.customer}
    )
    def typed(order: Order, token: str):
        ctx = backwave.current()
        saved = ctx.remember("load", lambda: order)
        ctx.progress(1, 2, data={"draft": "old"})
        ctx.snooze("pause", 1)
        world.work((saved, order, token))

    answer = typed.enqueue(Order(1), "hunter2").wait(5).rerun(from_step="pause", actor="ada")
    assert backwave.JobHandle(answer.rerun_as).progress is None
    world.finish()
    assert world.done == [(Order(1), Order(1), "hunter2")] * 2
    assert Job.objects.values("payload_version").distinct().count() == 1
    assert manage("backwave_delete", "--tag=customer=1", "--number=2") == "Deleted 2 jobs.\n"


def test_rerun_gets_oversized_arguments_but_not_the_delivery_notes_of_an_email(world):
    job = world.helper.enqueue("mail").wait(5)
    for label in ("", "replies "):
        inputs.store_input(job.id, ["text"], label=label, now=world.harness.now)
    rerun = job.rerun(actor="ada").rerun_as
    assert (inputs.read_input(rerun), inputs.read_input(rerun, label="replies ")) == (["text"], [])


@pytest.fixture
def batch(world):
    @backwave.job("actions.batch")
    def batch(key=None):
        backwave.current().gather(
            "parts",
            [
                world.helper.options(unique=key, if_duplicate=key and "allow_after_failure").s(
                    "part"
                )
            ],
        )

    return batch


def test_rerun_warns_of_the_unique_parts_that_it_does_not_repeat(world, batch, caplog):
    job = batch.enqueue("key").wait(5)
    job.rerun(actor="ada")
    for text in (caplog.text, world.page(job, "rerun"), manage("backwave_rerun", job.id)):
        assert "do not run again because of their unique key: 1" in text
        assert "Parts that are enqueued again" not in text
    world.finish()
    assert world.done == ["part"]


def test_rerun_of_a_part_is_deleted_with_the_job(world, batch):
    job = batch.enqueue().wait(5)
    backwave.find_jobs(type="actions.helper")[0].rerun(actor="ada")
    world.finish()
    assert (world.done, job.count_parts()) == (["part", "part"], {"succeeded": 1})
    job.delete(with_parts=True, actor="ada")
    assert not Job.objects.exists()


def test_deletion_spares_the_unique_part_of_an_earlier_job(world, batch):
    first, second = (batch.enqueue("key").wait(5) for _ in range(2))
    assert not second.delete(with_parts=True, actor="ada").parts
    assert len(first.delete(with_parts=True, actor="ada").parts) == 1


def test_step_of_a_partly_deleted_workflow_is_not_rerun(world):
    backwave.chain(world.helper.s(1), world.helper.s(2)).enqueue().wait(5)
    first, second = (backwave.JobHandle(job.pk) for job in Job.objects.order_by("pk"))
    first.delete(actor="ada")
    assert second.rerun(actor="ada").result == "refused"


def test_rerun_warns_that_it_may_lack_parents(world, caplog):
    @backwave.job("actions.count")
    def count():
        return len(backwave.current().parents)

    parent = world.helper.enqueue(1)
    job = count.options(after=parent).enqueue().wait(5)
    parent.delete(actor="ada")
    job.rerun(actor="ada")
    world.finish()
    assert caplog.text.count("parents that still exist") == 1


@pytest.mark.parametrize("options", [{"if_duplicate": "supersede"}, {"debounce": HOUR}])
def test_outdated_version_is_not_rerun(world, options):
    old = world.start("unique" if "if_duplicate" in options else "debounced", **options)
    world.finish()
    new = world.subject.enqueue("second")
    world.finish()
    assert str(new.id) in old.rerun(actor="ada").detail
    assert new.rerun(actor="ada").result == "done"


def test_workflow_retry_can_drop_events(world):
    @backwave.job("actions.approve")
    def approve():
        backwave.current().wait_for("go", timeout=100 * HOUR)

    with backwave.workflow("steps") as flow:
        flow.add(approve.s(), name="two", after=flow.add(world.helper.s(1)), after_mode="on_any")
    world.hooks[1] = give_up
    world.finish()
    flow.handle.retry("failed_and_below", drop_events=True, actor="ada")
    world.harness.run_until_idle()
    assert flow.handle.steps["two"].waiting_for == ("go",)


@pytest.mark.parametrize("options", [{"if_duplicate": "supersede"}, {"debounce": HOUR}])
def test_rerun_of_an_outdated_version_is_outdated_too(world, options):
    old = world.start("unique" if "if_duplicate" in options else "debounced", **options)
    world.finish()
    rerun = backwave.JobHandle(old.rerun(actor="ada").rerun_as).wait(5)
    new = world.subject.enqueue("second")
    world.finish()
    assert str(new.id) in rerun.rerun(actor="ada").detail


@pytest.mark.parametrize("is_old_requeued_first", [False, True])
def test_bulk_requeue_runs_the_newest_superseding_job(world, is_old_requeued_first):
    index = world.helper.options(unique="key", if_duplicate="supersede")
    world.hooks.update(old=give_up, new=give_up)
    old, _new = (index.enqueue(label).wait(5) for label in ("old", "new"))
    if is_old_requeued_first:
        old.requeue(actor="ada")
        world.finish()
        world.done.clear()
    manage("backwave_requeue", "--state=dead_lettered")
    world.finish()
    assert world.done == ["new"]


def test_rerun_of_dependent_jobs_warns_that_they_read_the_old_outputs(world):
    flow = backwave.chain(world.helper.s(1), world.helper.s(2)).enqueue().wait(5)
    assert "old outputs: 1" in manage("backwave_rerun", f"--workflow={flow.id}")
    assert "old outputs" not in manage("backwave_rerun", Job.objects.latest("pk").pk)


def test_bulk_requeue_leaves_the_parts_of_a_superseded_job(world):
    world.start("gathering", unique="key", if_duplicate="supersede")
    world.subject.enqueue("second")
    world.finish()
    output = manage("backwave_requeue", "--state=cancelled")
    world.finish()
    assert world.done == ["part of second", "second"]
    assert "Skipped 3 jobs because of a unique key" in output


@pytest.mark.parametrize("is_from_1_3", [False, True])
@pytest.mark.parametrize(
    "options", [{"if_duplicate": "supersede"}, {"if_duplicate": "replace"}, {"debounce": HOUR}]
)
def test_bulk_requeue_prefers_newer_arguments_to_a_failed_rerun(world, options, is_from_1_3):
    old = (
        world.start("unique", **options) if "if_duplicate" in options else world.start("debounced")
    )
    world.finish()
    world.hooks.update(first=give_up, second=give_up)
    rerun = backwave.JobHandle(old.rerun(actor="ada").rerun_as).wait(5)
    if is_from_1_3:
        Job.objects.filter(pk=rerun.id).update(if_duplicate="allow")
    new = world.subject.enqueue("second")
    world.finish()
    manage("backwave_requeue", rerun.id, new.id)
    world.finish()
    assert world.done == ["first", "second"]


def test_rerun_of_a_parent_warns_that_its_child_keeps_the_old_output(world, caplog):
    parent = world.start("workflow")
    world.hooks["follower"] = give_up
    world.finish()
    parent.rerun(actor="ada")
    for text in (caplog.text, world.page(parent, "rerun"), manage("backwave_rerun", parent.id)):
        assert "even if you requeue them: 1. To give them new outputs, restart their" in text


def test_rerun_of_a_part_warns_that_its_job_keeps_the_old_output(world):
    part = world.start("part")
    world.finish()
    assert "gathered the old outputs, and keep them: 1" in manage("backwave_rerun", part.id)


@pytest.mark.parametrize(("name", "jobs_left"), [("backwave_rerun", 2), ("backwave_delete", 0)])
def test_only_conditions_need_a_number(world, name, jobs_left):
    job = world.helper.enqueue(1).wait(5)
    manage(name, "--type=actions.helper")
    assert Job.objects.count() == 1
    manage(name, job.id)
    assert Job.objects.count() == jobs_left
    text = load_command_class("backwave_django", name).create_parser("", name).format_help()
    assert "You need it if you select jobs" in " ".join(text.split())
