"""What pages and commands say about the effects of an action."""

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from tests.release.actions.world import HOUR, manage


def test_resuming_everything_names_what_is_still_paused(world):
    for queue in ("mail", "reports"):
        operations.pause(queue, actor="ada")
    backwave.save_schedule("digest", every=HOUR, job=world.helper.s(1))
    operations.pause_schedule("digest", actor="ada")
    operations.pause_all(actor="ada")
    assert manage("backwave_resume", "--all").splitlines()[1:] == [
        "Queue mail is still paused. Run: python manage.py backwave_resume mail",
        "Queue reports is still paused. Run: python manage.py backwave_resume reports",
        "Schedule digest is still paused. Resume it on the admin's Schedules page.",
    ]
    manage("backwave_resume", "mail")
    assert "mail" not in manage("backwave_resume", "--all")


@pytest.mark.parametrize("is_superseded", [True, False])
@pytest.mark.parametrize(("kind", "label"), [("plain", "first"), ("gathering", "part of first")])
def test_superseded_running_job_is_not_blamed_on_an_operator(world, kind, label, is_superseded):
    def stop():
        if is_superseded:
            world.subject.enqueue("second")
        else:
            operations.cancel(backwave.current().job_id, actor="ada")
        raise backwave.Snooze(1)

    world.hooks[label] = stop
    world.start(kind, unique="key", if_duplicate="supersede")
    world.finish()
    job = Job.objects.get(cause="operator")
    listing = world.client.get("/admin/backwave/job/?state=cancelled").text
    for text in (listing, world.page(job), manage("backwave_why", job.id)):
        assert ("superseded" in text) == is_superseded
        assert ("an operator" in text.lower()) != is_superseded
