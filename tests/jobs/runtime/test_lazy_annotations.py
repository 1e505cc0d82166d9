"""An annotation may name what only a type checker imports."""

from typing import TYPE_CHECKING

import pytest
from django.tasks import task

import backwave_django as backwave
from backwave_django.admin.argument_fields import build_argument_fields
from backwave_django.core.errors import InvalidDeclaration
from backwave_django.testing import Harness

pytestmark = pytest.mark.slow

if TYPE_CHECKING:
    from collections.abc import Sequence

    from backwave_django import JobContext


def key(ids: Sequence[int]) -> str:
    return str(len(ids))


@backwave.job("tests.lazy.function", limit=backwave.Limit("lazy:*", 1, by=key))
def function(ids: Sequence[int], times: int = 1) -> int:
    return sum(ids) * times


@backwave.job("tests.lazy.class")
class Class:
    def __init__(self, ctx: JobContext) -> None:
        self.ctx = ctx

    def run(self, ids: Sequence[int]) -> int:
        return sum(ids) * self.ctx.attempt


@task
def of_django(ids: Sequence[int]) -> int:
    return sum(ids)


@pytest.mark.django_db
def test_each_kind_of_job_runs():
    with Harness() as harness:
        handles = [function.enqueue([1, 2]), Class.enqueue([1, 2])]
        of_django.enqueue([1, 2])
        assert harness.run_until_idle() == 3
        assert [handle.refresh().output for handle in handles] == [3, 3]


def test_form_knows_the_types_that_are_imported():
    assert type(build_argument_fields(function)["times"]).__name__ == "IntegerField"


def test_context_without_its_default_is_refused():
    def body(ctx: JobContext) -> None: ...

    with pytest.raises(InvalidDeclaration, match=r"backwave\.context\(\)"):
        backwave.job("tests.lazy.refused")(body)
