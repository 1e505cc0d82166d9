"""Declaring a job reads its parameters, whatever their annotations are."""

import pickle
from dataclasses import dataclass
from typing import Annotated

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db

MAXIMUM = 5


@dataclass
class JobContext:
    """A class of the project, which only has the same name as ours."""

    user: int


def run(job_type, *args):
    with Harness(schedules=False) as harness:
        handle = job_type.enqueue(*args)
        harness.run_until_idle()
    return handle.refresh().output


def test_job_class_can_be_a_dataclass():
    @backwave.job("tests.annotations.dataclass")
    @dataclass
    class Count:
        ctx: backwave.JobContext

        def run(self, number: int) -> int:
            return number + self.ctx.attempt

    assert run(Count, 2) == 3


def test_annotation_can_have_a_formatted_string():
    @backwave.job("tests.annotations.formatted")
    def double(number: Annotated[int, f"at most {MAXIMUM}"]) -> int:
        return 2 * number

    assert run(double, 2) == 4


def test_own_class_with_the_name_of_the_context_is_an_argument():
    @backwave.job("tests.annotations.namesake")
    def read_user(context: JobContext) -> int:
        return context.user

    assert run(read_user, JobContext(7)) == 7


def test_context_is_injected_under_another_name():
    context_class = backwave.JobContext

    @backwave.job("tests.annotations.alias")
    class Attempt:
        def __init__(self, ctx: context_class) -> None:
            self.ctx = ctx

        def run(self) -> int:
            return self.ctx.attempt

    assert run(Attempt) == 1


def test_default_of_the_context_can_be_pickled():
    assert pickle.loads(pickle.dumps(backwave.context())) is backwave.context()  # noqa: S301
