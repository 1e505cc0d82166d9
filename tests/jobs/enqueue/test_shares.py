"""What code says with whom a job takes turns, and what is stored of it."""

from typing import Any

import pytest
from django.tasks import task

import backwave_django as backwave
from backwave_django.core.errors import InvalidOption, WrongArguments
from backwave_django.core.limits.keys import non_queue_limit_key
from backwave_django.models import Job


@backwave.job("tests.shares.named", share="tenant")
def named(number: int, tenant: object = "acme", **options: object) -> None: ...


@backwave.job("tests.shares.computed", share=lambda number, *_rest, **_options: number % 2)
def computed(number: int, tenant: object = "acme", *, urgent: bool = False) -> None: ...


@backwave.job(
    "tests.shares.limited", share="tenant", limit=backwave.Limit("tests-shares-gateway", 2)
)
def limited(tenant: str) -> None: ...


class Report:
    def run(self, tenant: str) -> None: ...


report = backwave.job("tests.shares.of_a_class", share="tenant")(Report)


def stored(handle: backwave.JobHandle[Any]) -> tuple[str, str | None]:
    job = Job.objects.get(pk=handle.id)
    return job.share, non_queue_limit_key(job.limit_key)


@pytest.mark.django_db
def test_share_is_the_value_of_a_parameter_however_it_is_passed() -> None:
    handles = [named.enqueue(1, "x"), named.enqueue(tenant=7, number=1), named.enqueue(1)]
    assert [stored(handle) for handle in handles] == [("x", None), ("7", None), ("acme", None)]
    assert stored(report.enqueue("x")) == ("x", None)


@pytest.mark.django_db
def test_function_gets_the_arguments_by_position_however_they_are_passed() -> None:
    handles = [computed.enqueue(3), computed.enqueue(urgent=True, tenant="x", number=4)]
    assert [stored(handle)[0] for handle in handles] == ["1", "0"]


@pytest.mark.django_db
def test_none_and_an_empty_text_are_no_share() -> None:
    many = named.enqueue_many([(1, None), (1, ""), (1, "x")])
    assert [stored(handle)[0] for handle in many] == ["", "", "x"]


@pytest.mark.django_db
def test_share_stands_beside_a_limit() -> None:
    assert stored(limited.enqueue("x")) == ("x", "tests-shares-gateway")


def test_jobs_of_a_schedule_have_the_share_of_their_arguments() -> None:
    assert named.s(1, "x").new_job().share == "x"


@pytest.mark.django_db
def test_task_of_django_has_the_share_that_its_options_declare() -> None:
    assert stored(backwave.job_of(import_rows).enqueue("x")) == ("x", None)


@task
@backwave.job_options(share="tenant")
def import_rows(tenant: str) -> None: ...


@pytest.mark.parametrize("share", ["tenants", "ctx", "options", "", 5])
def test_share_that_is_no_parameter_is_refused_with_those_that_are(share: Any) -> None:
    def body(
        number: int,
        tenant: str,
        *,
        ctx: backwave.JobContext = backwave.context(),
        **options: object,
    ) -> None: ...

    with pytest.raises(InvalidOption, match=r"share=.*must be the name of a parameter \(number, t"):
        backwave.job("tests.shares.refused", share=share)(body)


def test_function_without_parameters_takes_no_name() -> None:
    def body() -> None: ...

    with pytest.raises(InvalidOption, match="must be the name of a parameter or a function"):
        backwave.job("tests.shares.refused", share="tenant")(body)


@pytest.mark.parametrize("tenant", [True, 1.5, ["x"], "x" * 201])
def test_value_that_cannot_be_a_share_is_refused(tenant: object) -> None:
    with pytest.raises(InvalidOption, match="share="):
        named.s(1, tenant).new_job()


def test_arguments_that_do_not_bind_are_refused_as_such() -> None:
    with pytest.raises(WrongArguments, match="missing"):
        named.s().new_job()  # type: ignore[call-arg]  # what is refused
