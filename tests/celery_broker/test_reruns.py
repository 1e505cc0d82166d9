"""A rerun repeats one task, and none of those that followed it."""

import pytest

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("shape", ["chain", "link"])
def test_rerun_does_not_repeat_later_tasks(app, shape):
    done = []

    @app.task(name=f"rerun.{shape}", shared=False, lazy=False)
    def work(label):
        done.append(label)

    with Harness() as harness:
        if shape == "chain":
            (work.si("render") | work.si("charge")).delay()
        else:
            work.apply_async(["render"], link=work.si("charge"))
        first = backwave.JobHandle(Job.objects.get().pk)
        harness.run_until_idle()
        first.rerun(actor="ada")
        harness.run_until_idle()
    assert done == ["render", "charge", "render"]
