"""Parts belong to the job that has gathered them."""

import logging
import re

import pytest

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.pumps.joblog import install_job_log_capture
from tests.release.actions.world import HOUR, give_up, manage

ERASE = ("backwave_delete", "--tag=customer=1", "--include-waiting")


def unfinished():
    return Job.objects.filter(terminal_at=None).count()


def test_erasing_names_the_parts_that_it_leaves_and_how_to_delete_them(world):
    world.start("gathering", tags={"customer": 1})
    assert "2 parts. To include parts, pass --with-parts" in manage(*ERASE)
    output = manage(*ERASE, "--number=1")
    assert "Left out: 2 parts. See --with-parts." in output
    for command in re.findall("backwave_delete .*", output):
        manage(*command.split(), "--number=1")
    assert not Job.objects.exists()


def test_erasing_with_parts_leaves_nothing(world):
    world.start("gathering", tags=lambda label: {"customer": int(label == "first")})
    assert "Deleted 1 job.\nDeleted 2 parts." in manage(*ERASE, "--number=1", "--with-parts")
    assert not Job.objects.exists()


@pytest.mark.parametrize("flags", [[], ["--with-parts"]])
def test_parts_that_are_selected_too_are_counted_once(world, flags):
    world.start("gathering")
    world.finish()
    assert (
        manage("backwave_delete", "--type=actions.*", "--number=3", *flags) == "Deleted 3 jobs.\n"
    )


def test_nothing_is_deleted_while_a_part_is_running(world):
    job, answers = world.start("gathering"), []
    job.cancel(actor="ada")
    world.hooks["part of first"] = lambda: answers.append(job.delete(with_parts=True, actor="ada"))
    world.finish()
    assert (answers[0].result, Job.objects.count()) == ("refused", 3)
    assert len(job.delete(with_parts=True, actor="ada").parts) == 2
    assert not Job.objects.exists()


def test_command_of_the_cancel_page_does_what_its_button_does(world):
    page = world.page(world.start("gathering"), "cancel")
    manage(*re.search(">python manage.py (.*?)<", page)[1].split())
    assert not unfinished()


def test_parts_that_were_left_can_be_included_afterwards(world):
    job = world.start("gathering")
    assert len(job.cancel(actor="ada").parts_left) == unfinished() == 2
    job.cancel(with_parts=True, actor="ada")
    assert len(job.requeue(actor="ada").parts_left) == 2
    job.requeue(with_parts=True, actor="ada")
    world.finish()
    assert world.done == ["part of first", "first"]


def test_run_now_reaches_delayed_parts(world):
    world.start("gathering").run_now(with_parts=True, actor="ada")
    world.harness.run_until_idle()
    assert world.done == ["part of first", "first"]


def test_parts_of_a_discarded_gather_are_neither_requeued_nor_counted(world):
    job = world.start("gathering")
    job.cancel(with_parts=True, actor="ada")
    job.requeue(from_beginning=True, with_parts=True, actor="ada")
    world.finish()
    assert (world.done, job.count_parts()) == (["part of first", "first"], {"succeeded": 1})


def test_requeue_warns_of_a_second_set_of_parts(world):
    job = world.start("gathering")
    job.cancel(actor="ada")
    assert "earlier parts" in job.requeue(from_step="parts", actor="ada").detail


@pytest.mark.parametrize("way", ["handle", "admin"])
def test_actions_on_a_workflow_include_parts(world, way):
    @backwave.job("actions.strict", give_up_on=ValueError)
    def strict():
        (part,) = backwave.current().gather("parts", [world.helper.s("part")])
        if part.state != "succeeded":
            give_up()

    world.hooks["part"] = give_up
    cancelled = backwave.chain(world.helper.s("never", 2)).enqueue()
    failed = backwave.chain(strict.s()).enqueue()
    world.harness.run_until_idle()
    world.act(way, "cancel", cancelled, with_parts=True)
    world.act(way, "retry", failed, with_parts=True)
    world.finish()
    assert (world.done, failed.refresh().status) == (["part"], "succeeded")


def test_page_counts_the_parts_and_lists_failed_ones_first(world):
    @backwave.job("actions.many")
    def many():
        backwave.current().progress(0, 60)
        calls = [world.helper.options(delay=n // 40 * HOUR).s(n) for n in range(60)]
        backwave.current().gather("parts", calls)

    world.hooks[39], job = give_up, many.enqueue()
    world.harness.run_until_idle()
    page = world.page(job)
    assert re.findall(r'<progress max="(\d+)" value="(\d+)"', page) == [("60", "40")]
    listed = re.findall(r"actions.helper ([\w-]{36})", page)
    assert (len(listed), listed[0]) == (10, str(Job.objects.get(state="dead_lettered").pk))
    assert "parent" not in page
    assert job.count_parts() == {"dead_lettered": 1, "scheduled": 20, "succeeded": 39}
    assert len(backwave.find_jobs(part_of=job.id)) == 60
    assert (
        "actions.helper" in world.client.get(re.search(r'href="([^"]*part_of=.*?)"', page)[1]).text
    )


def test_page_shows_what_a_job_logged_before_it_waited(world):
    @backwave.job("actions.talks")
    def talks():
        logging.getLogger("shop").warning("asking the manager")
        backwave.current().wait_for("go", timeout=HOUR)

    install_job_log_capture()  # as a worker does
    job = talks.enqueue()
    world.harness.run_until_idle()
    assert "asking the manager" in world.page(job)


def test_tags_function_is_checked_and_merged_with_the_options(world):
    @backwave.job("actions.tagged", tags=lambda customer: {"customer": customer, "plan": "free"})
    def tagged(text, customer): ...

    job = tagged.options(tags={"plan": "paid"}).enqueue("hello", 42)
    assert job.record.tags == {"customer": 42, "plan": "paid"}
    with pytest.raises(backwave.InvalidOption, match="customer"):
        tagged.enqueue("hello", [42])


@pytest.mark.long
def test_job_with_the_most_parts_has_a_short_page_and_can_be_erased(
    world, django_assert_max_num_queries
):
    @backwave.job("actions.most")
    def most():
        backwave.current().gather("parts", map(world.helper.options(delay=HOUR).s, range(10_000)))

    job = most.enqueue()
    world.harness.run_until_idle()
    with django_assert_max_num_queries(25):
        page = world.page(job)
    assert ("0/10,000" in page, page.count("actions.helper")) == (True, 10)

    job.cancel(actor="ada")
    assert len(job.delete(with_parts=True, actor="ada").parts) == 10_000
    assert not Job.objects.exists()


@pytest.fixture
def failed_after_steps(world):
    """A job that has saved two steps after its gather, and then failed because its part had."""

    @backwave.job("actions.summarize", give_up_on=ValueError)
    def summarize(ctx=backwave.context()):
        (part,) = ctx.gather("parts", [world.helper.s("part")])
        ctx.remember("next", lambda: part)
        if ctx.remember("last", lambda: str(part.state)) != "succeeded":
            give_up()

    world.hooks["part"] = give_up
    job = summarize.enqueue()
    world.finish()
    world.hooks.clear()
    return job


@pytest.mark.parametrize(("step", "state"), [("next", "succeeded"), ("last", "dead_lettered")])
def test_requeue_sees_repaired_parts_unless_it_keeps_a_later_step(
    world, failed_after_steps, step, state
):
    manage("backwave_requeue", str(failed_after_steps.id), "--with-parts", f"--from-step={step}")
    world.finish()
    assert (world.done, failed_after_steps.refresh().state) == (["part"], state)


def test_requeue_from_a_step_keeps_the_results_of_deleted_parts(world, failed_after_steps):
    (part,) = backwave.find_jobs(type=world.helper)
    assert part.delete(actor="ada").result == "done"
    failed_after_steps.requeue(from_step="next", actor="ada")
    world.finish()
    *_, before, after = failed_after_steps.history().attempts
    assert after.failure.message == before.failure.message
