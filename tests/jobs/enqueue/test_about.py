"""What a job is about: a row or a text, from the job type or from one enqueue."""

import pytest
from django.db import models
from django.test.utils import isolate_apps

import backwave_django as backwave
from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.enqueue.about import format_about_subject
from backwave_django.jobs.schedule_arguments import build_schedule_spec
from backwave_django.models import Job, JobType, Outcome
from testproject.shop.models import Order


@backwave.job("about.pack", about=lambda order_id: Order(pk=order_id) if order_id else None)
def pack(order_id: int, gift: str = "") -> None:
    """Pack an order."""


@backwave.job("about.sweep")
def sweep() -> None:
    """Be about nothing."""


def about(handle: backwave.JobHandle) -> str | None:
    return Job.objects.get(pk=handle.id).about


@pytest.mark.parametrize(
    ("subject", "text"),
    [
        (Order(pk=42), "shop.order:42"),
        (Order(pk="42"), "shop.order:42"),
        (JobType(pk=7), "backwave.attemptcount:7"),
        (Outcome(pk=7), "backwave.outcome:7"),
        (
            Job(pk="018f2c00-0000-7000-8000-00000000000a"),
            "backwave.job:018f2c00-0000-7000-8000-00000000000a",
        ),
        (
            Job(pk="018F2C000000700080000000000000 0A".replace(" ", "")),
            "backwave.job:018f2c00-0000-7000-8000-00000000000a",
        ),
        ("ticket 881", "ticket 881"),
    ],
)
def test_subject_has_one_text(subject, text):
    assert format_about_subject(subject) == text


@pytest.mark.parametrize(
    ("subject", "hint"),
    [
        (Order(), "about='a new shop.Order': has no primary key yet: save it first"),
        (42, "must be a model instance, such as Order(pk=42), or a string"),
        (Order, "must be a model instance"),
        ("", "must be a string of 1 to 255 characters"),
        ("x" * 256, "must be a string of 1 to 255 characters"),
        ("a\0b", "must not contain NUL"),
    ],
)
def test_invalid_subject_is_refused(subject, hint):
    with pytest.raises(InvalidOption) as refusal:
        format_about_subject(subject)
    assert hint in str(refusal.value)


@pytest.mark.django_db
def test_job_type_sets_the_subject_of_its_jobs():
    assert (
        about(pack.enqueue(42)) == about(pack.enqueue(order_id=42, gift="red")) == "shop.order:42"
    )
    assert about(pack.enqueue(0)) is None
    assert about(sweep.enqueue()) is None
    assert [about(handle) for handle in pack.enqueue_many([(1,), {"order_id": 2}])] == [
        "shop.order:1",
        "shop.order:2",
    ]


@pytest.mark.django_db
def test_enqueue_option_sets_the_subject():
    assert about(sweep.options(about=Order(pk=7)).enqueue()) == "shop.order:7"
    assert about(pack.options(about="ticket 881", priority=5).enqueue(42)) == "ticket 881"
    assert about(pack.options(priority=5).enqueue(42)) == "shop.order:42"


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (pack.s(42), "shop.order:42"),
        (sweep.options(about="ticket 881").s(), "ticket 881"),
        (sweep.s(), None),
    ],
)
def test_jobs_of_a_schedule_take_the_subject_of_its_call(call, text):
    call.check_schedulable()
    assert build_schedule_spec(call, name="nightly", every=60).about == text


def test_observer_cannot_set_the_subject_of_its_jobs():
    with pytest.raises(backwave.InvalidDeclaration, match="remove about="):

        @backwave.on_outcome("succeeded", jobs="about.pack")
        @backwave.job("about.observer", about=lambda _event: "x")
        def observer(event: backwave.OutcomeEvent) -> None:
            """Hear of ends."""


@isolate_apps("django.contrib.auth")
def test_row_with_a_composite_key_has_one_name_and_needs_all_its_parts():
    class Line(models.Model):
        pk = models.CompositePrimaryKey("order", "number")
        order = models.IntegerField()
        number = models.IntegerField()

        class Meta:
            app_label = "auth"

        def __str__(self):
            return "line"

    names = {format_about_subject(Line(order=order, number=2)) for order in (1, "1")}
    assert names == {"auth.line:(1, 2)"}
    with pytest.raises(backwave.InvalidOption, match="has no primary key yet"):
        format_about_subject(Line(order=1))
